"""Scenario configuration, execution, shrinking and the command line."""
