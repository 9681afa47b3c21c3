"""Coordination of gets, queries, change streams and read repair."""
