"""Repair passes: anti-entropy between regions, in which each owner pulls what it lacks."""
