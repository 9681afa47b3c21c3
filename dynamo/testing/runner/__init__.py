"""Scenario configuration, execution and shrinking."""
