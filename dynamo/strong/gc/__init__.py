"""Garbage collection of strong items (decision 093)."""
