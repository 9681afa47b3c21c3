"""Iterators over queries, scans and change streams, and consumer groups."""
