"""Simulated clusters and regions that a test scripts, usually through the real client."""
