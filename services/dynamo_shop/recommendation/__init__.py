"""Recommendations of products that are bought together."""
