"""Simulated clients and the operations they run."""
