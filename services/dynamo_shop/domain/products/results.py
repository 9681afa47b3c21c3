"""Limits of search results: their facets, and what click events report for training."""

RESULTS_SHOWN_MAX = 10
"""Results per search. Raising it gives more training pairs, and enlarges visitors' histories."""
FEATURES_MAX = 8
FACET_VALUES, ALL_FACET_VALUES = 30, 1_000
"""The values that a search lists for each facet: by default, and on request."""
