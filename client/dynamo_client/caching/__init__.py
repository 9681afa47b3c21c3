"""The read cache (decision 372)."""
