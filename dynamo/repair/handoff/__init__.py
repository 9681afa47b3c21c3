"""Moves data to its owners, from fallback nodes and from former owners."""
