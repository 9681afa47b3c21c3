"""Messages for reading a strong item's version history (dynamo.strong.chain).

StrongVersions ─────────▶ VersionsResponse          client to coordinator
ReplicaVersionsRequest ─▶ ReplicaVersionsResponse   coordinator to owners
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.permissions import READ_ITEM
from dynamo.messages.registry import declare
from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.messages.validation import (
    are_optional_bytes,
)
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, TableId

LinkFields: TypeAlias = tuple[
    BallotFields, int, bytes | None, tuple[bytes | None, ...] | None, BallotFields
]
"""An accepted register: ballot, change count, value, preceding values, and base ballot
(dynamo.strong.register)."""


def _is_version(version: Any) -> bool:
    return type(version) is tuple and len(version) == 2 and type(version[0]) is int


def _is_link(link: Any) -> bool:
    if type(link) is not tuple or len(link) != 5 or type(link[1]) is not int:
        return False
    steps = link[3] if link[3] is not None else ()
    payloads = type(steps) is tuple and are_optional_bytes((link[2], *steps))
    return payloads and is_ballot(link[0]) and is_ballot(link[4])


def _check_replica_request(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN and raw[5] >= 0 and is_ballot(raw[6])


class StrongVersions(NamedTuple):
    """Request the versions decided after ballot `known`, complete at least through `mark`.

    If `known` is the null ballot, start from the change stream `cursor` instead.
    """

    kind: int
    id: int
    deadline_ms: int
    epoch: int
    table: TableId
    key: bytes
    sort_key: bytes
    cursor: bytes
    known: BallotFields
    mark: BallotFields


STRONG_VERSIONS = declare(
    StrongVersions,
    104,
    check=lambda raw: is_ballot(raw[8]) and is_ballot(raw[9]),
    from_clients=True,
    permission=READ_ITEM,
)


class VersionsResponse(NamedTuple):
    """(version, value) pairs, oldest first; None is a deletion.

    The last was decided under ballot `upto`. `left`: more versions follow.
    """

    kind: int
    id: int
    versions: tuple[tuple[int, bytes | None], ...]
    upto: BallotFields
    left: bool


VERSIONS_RESPONSE = declare(
    VersionsResponse, 105, check=lambda raw: all(map(_is_version, raw[2])) and is_ballot(raw[3])
)


class ReplicaVersionsRequest(NamedTuple):
    """Request the registers accepted above ballot `known`, after `position` in the change log of
    `actor`. An empty `actor` starts from the beginning."""

    kind: int
    id: int
    key: ItemKey
    epoch: int
    actor: Actor
    position: int
    known: BallotFields


REPLICA_VERSIONS_REQUEST = declare(ReplicaVersionsRequest, 106, check=_check_replica_request)


class ReplicaVersionsResponse(NamedTuple):
    """Accepted registers in order, with the acceptor's last vote (`held`) and its promise."""

    kind: int
    id: int
    held: BallotFields
    promised: BallotFields
    links: tuple[LinkFields, ...]
    reaches: bool
    """Whether the list is complete from the requested position."""
    left: bool
    """Whether more registers follow."""


REPLICA_VERSIONS_RESPONSE = declare(
    ReplicaVersionsResponse,
    107,
    check=lambda raw: is_ballot(raw[2]) and is_ballot(raw[3]) and all(map(_is_link, raw[4])),
)
