"""Coordination of puts, deletes, touches and outcome lookups."""
