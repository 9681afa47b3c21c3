"""Messages for ring changes, schema changes and upgrades (dynamo.membership)."""

from typing import Any, NamedTuple

from dynamo.messages.permissions import ADMIN_COMMAND, ANY_USER, CLUSTER_ADMIN, PUBLIC, unaudited
from dynamo.messages.registry import declare

FINALIZE_UPGRADE = "finalize upgrade"

UNCHANGED = "the cluster has accepted these members already"
"""The text of a command that wins without a new epoch. A wire value: do not reword it."""

EPOCH_LIMIT = 1 << 62


def _is_epoch(raw: tuple[Any, ...]) -> bool:
    return bool(0 <= raw[1] < EPOCH_LIMIT)


def _check_reasons(raw: tuple[Any, ...]) -> bool:
    return _is_epoch(raw) and all(
        type(reason) is tuple
        and tuple(map(type, reason)) == (str, bytes)
        and len(reason[1]) % 2 == 0
        for reason in raw[3]
    )


class EpochMessage(NamedTuple):
    """One Paxos message about the next epoch (dynamo.membership.reconfiguration.codec)."""

    kind: int
    step: int
    fields: tuple[Any, ...]


EPOCH_MESSAGE = declare(EpochMessage, 53)


class EpochReport(NamedTuple):
    """A node's progress during a change.

    `epoch` is the one it holds durably. `lacking` pairs a reason with the partitions still to be
    copied (two bytes each). `hints` counts its stored hints. `in_sync` tells whether it has
    synchronized with its co-owners since a table's quorums were altered. `is_watched` tells whether
    it serves a change stream that the ring change could end.
    """

    kind: int
    epoch: int
    incarnation: str
    lacking: tuple[tuple[str, bytes], ...]
    hints: int
    in_sync: bool
    is_watched: bool = False


EPOCH_REPORT = declare(EpochReport, 54, check=_check_reasons, absent=(False,))


class VoteLost(NamedTuple):
    """Precedes each `EpochReport` of a member that has lost its disk and has no vote yet.

    Without a majority, no epoch can record that loss.
    """

    kind: int


VOTE_LOST = declare(VoteLost, 660)


class ClientEpoch(NamedTuple):
    """Announces the epoch by which a client routes its replica reads. There is no response."""

    kind: int
    epoch: int


CLIENT_EPOCH = declare(ClientEpoch, 55, check=_is_epoch, from_clients=True, permission=PUBLIC)


class AdminRequest(NamedTuple):
    """An admin command. It applies only as the successor of `epoch`, so a late copy has no effect.

    For a table or restore command, epoch 0 stands for any epoch.
    `dynamo.messages.admin.codec` reads and writes `action` and `fields`.
    """

    kind: int
    id: int
    action: str
    epoch: int
    fields: tuple[Any, ...]


ADMIN_REQUEST = declare(AdminRequest, 56, from_clients=True, permission=ADMIN_COMMAND, expires=True)


class AdminResponse(NamedTuple):
    """The verdict (`won`, `lost`, `open`, `busy` or `refused`), current epoch and explanation."""

    kind: int
    id: int
    verdict: str
    epoch: int
    text: str


ADMIN_RESPONSE = declare(AdminResponse, 57)


class AnnounceNode(NamedTuple):
    """A node waits to join (dynamo.membership.reconfiguration.candidates).

    Any node's certificate may send it. The response is an `AdminResponse`.
    """

    kind: int
    id: int
    node: tuple[Any, ...]
    """Its own settings, as a `ListedNode`."""
    is_automatic: bool
    """Whether it joins without an operator's command."""
    group_size: int
    """How many nodes of its cluster.yml are not members, including itself."""


ANNOUNCE_NODE = declare(AnnounceNode, 620, from_clients=True, permission=unaudited(CLUSTER_ADMIN))


class TopologyRequest(NamedTuple):
    """Request the current members and rings."""

    kind: int
    id: int


TOPOLOGY_REQUEST = declare(TopologyRequest, 58, from_clients=True, permission=ANY_USER)


class TopologyResponse(NamedTuple):
    """The encoded current topology (dynamo.membership.topology)."""

    kind: int
    id: int
    topology: bytes


TOPOLOGY_RESPONSE = declare(TopologyResponse, 59)


class ConfirmEpoch(NamedTuple):
    """Ask a node to check that a majority has its epoch (dynamo.membership.epoch_check)."""

    kind: int
    id: int


CONFIRM_EPOCH = declare(ConfirmEpoch, 175, from_clients=True, permission=ANY_USER)


class EpochConfirmed(NamedTuple):
    """The node's tables are current."""

    kind: int
    id: int


EPOCH_CONFIRMED = declare(EpochConfirmed, 176)


class EpochQuery(NamedTuple):
    """Ask a voter for its epoch."""

    kind: int
    id: int


EPOCH_QUERY = declare(EpochQuery, 177)


class EpochAnswer(NamedTuple):
    """A voter's current epoch."""

    kind: int
    id: int
    epoch: int


EPOCH_ANSWER = declare(EpochAnswer, 178)


class JoinQuery(NamedTuple):
    """Ask a voter whether this epoch is the newest (dynamo.membership.join_check)."""

    kind: int
    id: int
    epoch: int


JOIN_QUERY = declare(JoinQuery, 361)


class JoinAnswer(NamedTuple):
    """The voter has that epoch, and has accepted no later one. Otherwise it does not respond."""

    kind: int
    id: int


JOIN_ANSWER = declare(JoinAnswer, 362)


class NewEpoch(NamedTuple):
    """An unsolicited notice to a client that the ring or tables changed."""

    kind: int
    id: int
    """Always 0, which no request uses."""
    epoch: int


NEW_EPOCH = declare(NewEpoch, 110)


class ProtocolState(NamedTuple):
    """The sender's active protocol version and the one it was bootstrapped with."""

    kind: int
    active: int
    bootstrap: int


PROTOCOL_STATE = declare(ProtocolState, 111)


class ProgressMark(NamedTuple):
    """The sender's disk durably has this mark (dynamo.repair.recovery.progress_marks)."""

    kind: int
    boot: int
    number: int


PROGRESS_MARK = declare(ProgressMark, 440)


class DiskReverted(NamedTuple):
    """The sender's disk is an image (dynamo.repair.recovery.reverted_disks)."""

    kind: int
    is_rebuilding: bool
    """False once it has recovered."""


DISK_REVERTED = declare(DiskReverted, 500)


class DiskLost(NamedTuple):
    """The sender rebuilds without an image, and has heard a `DiskReverted`."""

    kind: int
    is_rebuilding: bool
    has_quarantined_store: bool


DISK_LOST = declare(DiskLost, 560)
