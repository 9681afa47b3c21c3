"""Authorization decisions by the Cedar policies in policies.cedar."""

from functools import cache, lru_cache
from importlib.resources import files
from typing import Any

import cedarpy

OWNED_ACTIONS = ("read_own", "change_own", "sell_own")
"""The actions whose resource has an owner."""


@lru_cache(maxsize=4096)
def is_allowed(user_id: str, roles: frozenset[str], action: str, owner: str = "") -> bool:
    """Decide whether a user, or a guest if `user_id` is empty, may act on `owner`'s record."""
    principal = {"type": "User" if user_id else "Guest", "id": user_id}
    resource = {"type": "Record", "id": ""}
    attributes = {"owner": {"__entity": {"type": "User", "id": owner}}} if owner else {}
    entities: list[dict[str, Any]] = [
        {"uid": principal, "attrs": {}, "parents": [{"type": "Role", "id": id} for id in roles]},
        {"uid": resource, "attrs": attributes, "parents": []},
    ]
    request = {"principal": principal, "action": {"type": "Action", "id": action}}
    request |= {"resource": resource}
    return cedarpy.is_authorized(request, _load_policies(), entities).allowed


@cache
def _load_policies() -> cedarpy.PolicySet:
    text = files(__package__).joinpath("policies.cedar").read_text(encoding="utf-8")
    return cedarpy.PolicySet.from_str(text)
