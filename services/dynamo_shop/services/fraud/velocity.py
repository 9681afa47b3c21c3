"""Sliding windows of recent orders and declines per user, card, address and IP address.

A window is a set of sightings, so siblings merge by union and a repeat counts once. It holds only
hashes. Orders that are evaluated at the same moment do not see each other.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from dynamo_protos.shop import fraud_pb2
from dynamo_shop.domain.errors import MalformedRecord
from dynamo_shop.domain.ids import hash_text
from dynamo_shop.domain.places import compact, find_country

MINUTE_MS = 60_000
SHORT_MS, LONG_MS = 10 * MINUTE_MS, 60 * MINUTE_MS
WINDOW_TTL = "1h"
SIGHTINGS_MAX = 24
"""Orders, and declines, kept per window, so counts stop there. Raising it slows each evaluation."""
MERGE_AT_SIBLINGS = 4
"""A full window is still rewritten to merge this many siblings. Raising it slows reads."""

SUBJECTS = ("user", "card", "address", "ip")
_COUNTS = ("orders_10m", "orders_1h", "declines_1h", "cards_1h", "users_1h")
VELOCITY_FEATURES = tuple(f"{subject}_{count}" for subject in SUBJECTS for count in _COUNTS)


class Sighting(NamedTuple):
    at_ms: int
    order: int
    user: int
    card: int
    declined: bool


def build_sighting(request: fraud_pb2.EvaluateRequest, now_ms: int, declined: bool) -> Sighting:
    ids = request.order_id, request.user_id, request.card_fingerprint
    order, user, card = (int.from_bytes(hash_text(id)[:6]) for id in ids)
    return Sighting(now_ms, order, user, card, declined)


def build_keys(request: fraud_pb2.EvaluateRequest) -> dict[str, str]:
    """Return the store key of each subject that the request identifies."""
    address, place = request.address, ""
    if address.street_address:
        country = find_country(address.country) or address.country
        place = compact(f"{address.street_address}{address.city}{country}")
    values = request.user_id, request.card_fingerprint, place, request.ip_address
    return {
        subject: f"{subject}/{hash_text(value)[:12].hex()}"
        for subject, value in zip(SUBJECTS, values, strict=True)
        if value
    }


def merge_window(values: Iterable[Any], now_ms: int) -> list[Sighting]:
    """Return the unexpired sightings of an item's siblings, newest first."""
    try:
        rows = {tuple(row) for value in values for row in value if row[0] > now_ms - LONG_MS}
        unique = {(row[1], row[4]): Sighting(*row) for row in sorted(rows, reverse=True)}
    except (TypeError, LookupError) as error:
        raise MalformedRecord("velocity window") from error
    return sorted(unique.values(), reverse=True)


def add_sighting(window: Sequence[Sighting], new: Sighting, siblings: int) -> list[Sighting] | None:
    """Return the window to store, or None if writing it would change no count for a while.

    A card or address that is shared by many buyers therefore does not become a hot key.
    """
    same = [each for each in window if each.declined == new.declined]
    is_full = len(same) >= SIGHTINGS_MAX and same[SIGHTINGS_MAX - 1].at_ms > new.at_ms - MINUTE_MS
    if is_full and siblings < MERGE_AT_SIBLINGS:
        return None
    if any(each.order == new.order for each in same):
        return None
    others = [each for each in window if each.declined != new.declined]
    return [new, *same[: SIGHTINGS_MAX - 1], *others[:SIGHTINGS_MAX]]


def count_features(windows: Mapping[str, Sequence[Sighting]], new: Sighting) -> dict[str, float]:
    """Count each subject's recent activity, including the new order."""
    features: dict[str, float] = {}
    for subject, window in windows.items():
        orders = [new, *(s for s in window if not s.declined and s.order != new.order)]
        counts = (
            sum(each.at_ms > new.at_ms - SHORT_MS for each in orders),
            len(orders),
            sum(each.declined for each in window),
            len({each.card for each in orders}),
            len({each.user for each in orders}),
        )
        for name, count in zip(_COUNTS, counts, strict=True):
            features[f"{subject}_{name}"] = min(count, SIGHTINGS_MAX)
    return features
