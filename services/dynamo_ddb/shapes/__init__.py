"""The members, types and constraints of each request."""
