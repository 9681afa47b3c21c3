"""Sequences of peer calls that several services make."""
