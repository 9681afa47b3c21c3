"""Probabilistically Bounded Staleness (Bailis et al., 2012): prediction and measurement."""
