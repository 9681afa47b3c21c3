"""The input of training and forecasting."""

from collections.abc import Mapping
from typing import NamedTuple

DAY_MS = 86_400_000


class Purchase(NamedTuple):
    """One order or invoice."""

    units: Mapping[str, int]
    """By product id."""
    user_id: str = ""
    """Empty if the customer is unknown or has opted out."""
    at_ms: int = 0
    """0 if unknown."""
