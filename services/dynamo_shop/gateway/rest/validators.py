"""Conditional requests."""

from collections.abc import Mapping


def is_current(headers: Mapping[str, str], etag: str) -> bool:
    """Return whether a request's If-None-Match names this entity tag."""
    known = headers.get("if-none-match", "").replace("W/", "").replace(",", " ").split()
    return etag in known or "*" in known
