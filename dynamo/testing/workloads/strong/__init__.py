"""Simulated clients of strong tables."""
