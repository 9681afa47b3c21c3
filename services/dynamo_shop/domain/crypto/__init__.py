"""Signatures and encryption that more than one process must agree on."""
