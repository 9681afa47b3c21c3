"""What is said about the members of a cluster (dynamo.membership).

node -> node     EpochMessage, EpochReport, ProtocolState
client -> node   ClientEpoch (not answered), AdminRequest, TopologyRequest
answers          AdminResponse, TopologyResponse
node -> client   NewEpoch, without being asked
"""

from typing import Any, NamedTuple

from dynamo.messages.registry import declare

FINALIZE_UPGRADE = "finalize upgrade"

EPOCH_LIMIT = 1 << 62


def _is_epoch(raw: tuple[Any, ...]) -> bool:
    return bool(0 <= raw[1] < EPOCH_LIMIT)


def _holds_reasons(raw: tuple[Any, ...]) -> bool:
    return _is_epoch(raw) and all(
        type(reason) is tuple
        and tuple(map(type, reason)) == (str, bytes)
        and len(reason[1]) % 2 == 0
        for reason in raw[3]
    )


class EpochMessage(NamedTuple):
    """A word of deciding an epoch: its number and fields (dynamo.membership.reconfiguration.codec)."""

    kind: int
    step: int
    fields: tuple[Any, ...]


EPOCH_MESSAGE = declare(EpochMessage, 53)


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


EPOCH_REPORT = declare(EpochReport, 54, check=_holds_reasons)


class ClientEpoch(NamedTuple):
    """From now on I read replicas by the ring of this epoch."""

    kind: int
    epoch: int


CLIENT_EPOCH = declare(ClientEpoch, 55, check=_is_epoch, from_clients=True)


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


ADMIN_REQUEST = declare(AdminRequest, 56, from_clients=True)


class AdminResponse(NamedTuple):
    """What became of it: `won`, `lost`, `open`, `busy` or `refused`; the epoch in force and a
    sentence."""

    kind: int
    id: int
    verdict: str
    epoch: int
    text: str


ADMIN_RESPONSE = declare(AdminResponse, 57)


class TopologyRequest(NamedTuple):
    """Which members and rings are in force?"""

    kind: int
    id: int


TOPOLOGY_REQUEST = declare(TopologyRequest, 58, from_clients=True)


class TopologyResponse(NamedTuple):
    """The present epoch (dynamo.membership.topology)."""

    kind: int
    id: int
    topology: bytes


TOPOLOGY_RESPONSE = declare(TopologyResponse, 59)


class NewEpoch(NamedTuple):
    """Another ring or other tables are in force: ask for them."""

    kind: int
    id: int
    """0, which no request has."""
    epoch: int


NEW_EPOCH = declare(NewEpoch, 110)


class ProtocolState(NamedTuple):
    """The sender's active protocol version and the one it was bootstrapped with (protocol 10)."""

    kind: int
    active: int
    bootstrap: int


PROTOCOL_STATE = declare(ProtocolState, 111)
