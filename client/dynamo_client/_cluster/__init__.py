"""Cluster discovery, connections, routing and request tracking."""
