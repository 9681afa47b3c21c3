"""Signature Version 4, and the grants of the users that sign requests."""
