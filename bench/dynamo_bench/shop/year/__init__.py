"""Replays a year of real invoices through the shop's API."""
