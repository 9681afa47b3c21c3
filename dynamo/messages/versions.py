"""What is said to find all versions that a strong item has had (dynamo.strong.chain).

client ── StrongVersions ─▶ coordinator ── ReplicaVersionsRequest ──▶ owners
       ◀── VersionsResponse ───             ◀── ReplicaVersionsResponse ──
"""

from typing import Any, NamedTuple, TypeAlias

from dynamo.messages.registry import declare
from dynamo.messages.strong import BallotFields, is_ballot
from dynamo.model.keys import ITEM_KEY_BYTES_MIN
from dynamo.model.types import Actor, ItemKey, TableId

LinkFields: TypeAlias = tuple[
    BallotFields, int, bytes | None, tuple[bytes | None, ...] | None, BallotFields
]
"""Of a register that was accepted: under which ballot, how many changes it has seen, what it holds,
what the versions before that held, and its base (dynamo.strong.register)."""


def _is_payload(payload: Any) -> bool:
    return payload is None or type(payload) is bytes


def _is_version(version: Any) -> bool:
    return type(version) is tuple and len(version) == 2 and type(version[0]) is int


def _is_link(link: Any) -> bool:
    if type(link) is not tuple or len(link) != 5 or type(link[1]) is not int:
        return False
    steps = link[3] if link[3] is not None else ()
    payloads = type(steps) is tuple and all(map(_is_payload, (link[2], *steps)))
    return payloads and is_ballot(link[0]) and is_ballot(link[4])


def _asks(raw: tuple[Any, ...]) -> bool:
    return len(raw[2]) >= ITEM_KEY_BYTES_MIN and raw[5] >= 0 and is_ballot(raw[6])


class StrongVersions(NamedTuple):
    """Which versions came after the one that was decided under `known`; if that is no ballot, those
    written behind a `cursor` of the table's changes. Be sure of all up to `mark`."""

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
)


class VersionsResponse(NamedTuple):
    """These, by their numbers, oldest first; None is a deletion. The last was decided under `upto`;
    `left`: there are more."""

    kind: int
    id: int
    versions: tuple[tuple[int, bytes | None], ...]
    upto: BallotFields
    left: bool


VERSIONS_RESPONSE = declare(
    VersionsResponse, 105, check=lambda raw: all(map(_is_version, raw[2])) and is_ballot(raw[3])
)


class ReplicaVersionsRequest(NamedTuple):
    """What did you accept for this item above the ballot `known` and behind `position`, in the life
    of `actor`? Without one: since you have begun."""

    kind: int
    id: int
    key: ItemKey
    epoch: int
    actor: Actor
    position: int
    known: BallotFields


REPLICA_VERSIONS_REQUEST = declare(ReplicaVersionsRequest, 106, check=_asks)


class ReplicaVersionsResponse(NamedTuple):
    """This, in its order. I have voted last for `held`, and accept nothing below `promised`."""

    kind: int
    id: int
    held: BallotFields
    promised: BallotFields
    links: tuple[LinkFields, ...]
    reaches: bool
    """Whether these are all since the position."""
    left: bool
    """Whether there are more."""


REPLICA_VERSIONS_RESPONSE = declare(
    ReplicaVersionsResponse,
    107,
    check=lambda raw: is_ballot(raw[2]) and is_ballot(raw[3]) and all(map(_is_link, raw[4])),
)
