"""Shared benchmark infrastructure: clusters, client processes and measurement."""
