"""Runs the real transaction engine in several clients against simulated nodes, under faults."""
