"""What is said about the members of a cluster (dynamo.membership).

node -> node     EpochMessage, EpochReport, ProtocolState
client -> node   ClientEpoch (not answered), AdminRequest, TopologyRequest
answers          AdminResponse, TopologyResponse
node -> client   NewEpoch, without being asked
"""

from collections.abc import Callable
from typing import Any, NamedTuple, TypeAlias

EPOCH_MESSAGE, EPOCH_REPORT, CLIENT_EPOCH, ADMIN_REQUEST, ADMIN_RESPONSE = range(53, 58)
TOPOLOGY_REQUEST, TOPOLOGY_RESPONSE = range(58, 60)
NEW_EPOCH = 110
PROTOCOL_STATE = 111

FINALIZE_UPGRADE = "finalize upgrade"

EPOCH_LIMIT = 1 << 62


class EpochMessage(NamedTuple):
    """A word of deciding an epoch: its number and fields (dynamo.membership.reconfiguration.codec)."""

    kind: int
    step: int
    fields: tuple[Any, ...]


class EpochReport(NamedTuple):
    """While a change is under way: the epoch that this node holds durably, its life, and what it
    must still copy: a reason and the partitions that wait for it, two bytes each; how many hints it
    keeps; and, while altered tables settle, whether its owners are in sync since."""

    kind: int
    epoch: int
    incarnation: str
    lacking: tuple[tuple[str, bytes], ...]
    hints: int
    in_sync: bool


class ClientEpoch(NamedTuple):
    """From now on I read replicas by the ring of this epoch."""

    kind: int
    epoch: int


class AdminRequest(NamedTuple):
    """Carry this out on the ring of that epoch; of tables, on whichever is in force. The fields
    depend on the action:

    join     node, host, zone, weight, address, port
    leave    node
    replace  dead node, then as for join
    weight   node, weight
    cancel
    force    nodes that are lost for ever

    create table   name, fields by name (dynamo.model.schema)
    alter table    the same
    drop table     name, and the id that is meant if it is known

    finalize upgrade
    """

    kind: int
    id: int
    action: str
    epoch: int
    fields: tuple[Any, ...]


class AdminResponse(NamedTuple):
    """What became of it: `won`, `lost`, `open`, `busy` or `refused`; the epoch in force and a
    sentence."""

    kind: int
    id: int
    verdict: str
    epoch: int
    text: str


class TopologyRequest(NamedTuple):
    """Which members and rings are in force?"""

    kind: int
    id: int


class TopologyResponse(NamedTuple):
    """The present epoch (dynamo.membership.topology)."""

    kind: int
    id: int
    topology: bytes


class NewEpoch(NamedTuple):
    """Another ring or other tables are in force: ask for them."""

    kind: int
    id: int
    """0, which no request has."""
    epoch: int


class ProtocolState(NamedTuple):
    """The sender's active protocol version and the one it was bootstrapped with (protocol 10)."""

    kind: int
    active: int
    bootstrap: int


MembersMessage: TypeAlias = (
    EpochMessage
    | EpochReport
    | ClientEpoch
    | AdminRequest
    | AdminResponse
    | TopologyRequest
    | TopologyResponse
    | NewEpoch
    | ProtocolState
)


def _is_epoch(raw: tuple[Any, ...]) -> bool:
    return bool(0 <= raw[1] < EPOCH_LIMIT)


def _holds_reasons(raw: tuple[Any, ...]) -> bool:
    return _is_epoch(raw) and all(
        type(reason) is tuple
        and tuple(map(type, reason)) == (str, bytes)
        and len(reason[1]) % 2 == 0
        for reason in raw[3]
    )


MEMBERS: tuple[
    tuple[int, type[MembersMessage], tuple[type, ...], Callable[[tuple[Any, ...]], bool] | None],
    ...,
] = (
    (EPOCH_MESSAGE, EpochMessage, (int, tuple), None),
    (EPOCH_REPORT, EpochReport, (int, str, tuple, int, bool), _holds_reasons),
    (CLIENT_EPOCH, ClientEpoch, (int,), _is_epoch),
    (ADMIN_REQUEST, AdminRequest, (int, str, int, tuple), None),
    (ADMIN_RESPONSE, AdminResponse, (int, str, int, str), None),
    (TOPOLOGY_REQUEST, TopologyRequest, (int,), None),
    (TOPOLOGY_RESPONSE, TopologyResponse, (int, bytes), None),
    (NEW_EPOCH, NewEpoch, (int, int), None),
    (PROTOCOL_STATE, ProtocolState, (int, int), None),
)
"""(kind, class, types of its fields after the kind, what types alone do not say)."""
