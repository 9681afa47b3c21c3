"""Nodes and clusters that run inside the test's process, mostly in memory."""
