"""Compares which requests succeed while several of a store's five machines are down."""
