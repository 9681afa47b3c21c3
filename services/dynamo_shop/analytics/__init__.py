"""Live business figures."""
