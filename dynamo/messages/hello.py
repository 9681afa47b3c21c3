"""The handshake message. `dynamo.wire.handshake` encodes it."""

from collections.abc import Iterable
from typing import Final, Literal, NamedTuple

import msgpack

from dynamo.protocol import PROTOCOL_MAX, PROTOCOL_MIN

HELLO_BYTES_MAX: Final = 8192
_STARTS_BYTES: Final = 384

Role = Literal["node", "client"]
Durability = Literal["", "fsync", "interval", "memory"]
MemberAddress = tuple[str, tuple[str, int]]
Start = tuple[str, str, int]
"""A node's name, incarnation and boot number."""


class Hello(NamedTuple):
    """The first message from each side."""

    role: Role
    name: str
    cluster: bytes
    """The cluster's fingerprint. A client may leave it empty (any) and learns it from the node."""
    version_min: int = PROTOCOL_MIN
    version_max: int = PROTOCOL_MAX
    incarnation: str = ""
    boot: int = 0
    durability: Durability = ""
    """Durability guarantees hold only among `fsync` nodes. Empty for a client."""
    boot_remembered: int | None = None
    """Exceeds the peer's `boot` if its disk was rolled back, in which case it must rebuild."""
    epoch: int = 0
    """The node's ring epoch."""
    learns: bool = False
    """Set by a node that has another ring and does not know the dialer. The link is kept regardless
    of who dialed, as it is the only way for the older side to learn the membership."""
    boot_history: tuple[int, ...] = ()
    """The node's earlier `boot` numbers, from which peers detect a rolled-back disk."""
    expects: str = ""
    """The node that the dialer means to reach; any other node refuses. Empty: any node."""
    address: tuple[str, int] | None = None
    """Between nodes: the host and port at which the sender is reached."""
    members: tuple[MemberAddress, ...] = ()
    """Between nodes: addresses that the sender has for other members."""
    relays: bool = False
    """Whether this node understands `relay_to`."""
    relay_to: str = ""
    """From a client: the member to which the node is to relay this connection."""
    token: str = ""
    zone: str = ""
    roster: str = ""
    """These three are for a starting node (dynamo.membership.founding). A node that is itself
    waiting to start sends no `incarnation`."""
    traces: bool = False
    """Whether this node accepts a trace context with requests (dynamo.wire.tracing.propagation)."""
    access_key: str = ""
    """From a client, over TLS only: `ID:SECRET`."""
    relayed_user: str | None = None
    """From a node that connects for a client: the name in the client's certificate, or empty."""
    host: str = ""
    """Like `zone`, for a starting node."""
    votes: bool = False
    """Whether `epoch` names the node's incarnation as a voter, so it has not lost its disk."""
    region: str = ""
    """From a client: the region that it prefers, for artificial delays (dynamo.wire.shaping)."""
    grpc_port: int = 0
    """From a node: where it serves gRPC."""
    clock_ms: int = 0
    """From a node: its host's wall clock."""
    time_ms: int = 0
    """From a node: the cluster time, if it is confirmed (dynamo.model.cluster_time)."""
    ancestors: tuple[str, ...] = ()
    witnessed: tuple[Start, ...] = ()
    """These two tell a node's cluster from a copy (dynamo.repair.recovery.lineage)."""
    up_since_ms: int = 0
    """From a node: since when, as far as it knows, some node of the cluster has always run."""
    mark: tuple[int, int] | None = None
    """Between nodes: the receiver's last progress mark (dynamo.repair.recovery.progress_marks)."""
    is_administrative: bool = False
    """From a client: it may use the connections that a full node reserves. It grants no access."""
    founding_limits: tuple[int, ...] = ()
    """To a node: the `Limits` that the fingerprint covers."""
    limits: tuple[int, ...] = ()
    authorization: str = ""
    layout: str = ""
    """These three let a starting node compare its settings with those of a running one."""
    partitions: int = 0
    """To a client, with `founding_limits`: they let it say why two fingerprints differ."""
    active_protocol: int = 0
    """To a client: the version below which no member can be rolled back."""
    is_founder: bool = False
    """From a node: its incarnation was bootstrapped, so no earlier one may have existed."""

    def __repr__(self) -> str:
        return f"Hello({self._replace(access_key=self.access_key and '***')._asdict()})"


def fit_members(members: Iterable[MemberAddress]) -> tuple[MemberAddress, ...]:
    """Return the first of `members` that fit into a Hello beside its other fields."""
    return _fit(members, HELLO_BYTES_MAX // 2)


def fit_starts(starts: Iterable[Start]) -> tuple[Start, ...]:
    """Return the first of `starts` that fit into a Hello beside its other fields."""
    return _fit(starts, _STARTS_BYTES)


def _fit[Entry](entries: Iterable[Entry], room: int) -> tuple[Entry, ...]:
    fitting = []
    for entry in entries:
        room -= len(msgpack.packb(entry))
        if room < 0:
            break
        fitting.append(entry)
    return tuple(fitting)
