"""How stale reads are and how long operations take for every R and W (PBS, Bailis et al., 2012)."""
