"""Compares what writers see when a store loses its most important server."""
