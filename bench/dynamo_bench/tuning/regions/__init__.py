"""Predictions and advice for tables in several regions."""
