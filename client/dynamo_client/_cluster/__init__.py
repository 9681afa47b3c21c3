"""Cluster discovery, connections, routing, failover, admission control and request tracking."""
