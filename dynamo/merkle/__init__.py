"""Merkle trees for anti-entropy."""
