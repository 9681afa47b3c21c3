"""Limits of the search results that click events report for training."""

RESULTS_SHOWN_MAX = 10
"""Results per search. Raising it gives more training pairs, and enlarges visitors' histories."""
FEATURES_MAX = 8
