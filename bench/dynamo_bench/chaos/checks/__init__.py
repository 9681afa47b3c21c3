"""Correctness and availability checks for a chaos run."""
