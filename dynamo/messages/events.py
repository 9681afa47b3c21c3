"""The core's inputs (events) and outputs (effects). None of these goes on the wire."""

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, TypeAlias

from dynamo.messages.registry import Message
from dynamo.model.cluster_time import ClockReading
from dynamo.model.types import ItemKey, NodeId
from dynamo.protocol import PROTOCOL_MAX

Source: TypeAlias = NodeId | int
"""A sender or recipient: a peer's name or a client connection's number."""

MESSAGES_AT_ONCE_MAX: Final = 32
"""The messages in one `Received`; a node splits a larger frame, and checks the link's send buffer
between the parts. Raising it wastes more reads on a client that has stopped reading; lowering it
means more calls into the core. Their puts must fit in one `ReplicaPuts`."""


class Ack(NamedTuple):
    """Store token: the acknowledgement to send once the record is durable."""

    source: Source
    id: int
    merged: bytes | None
    whole: bool
    requested_ms: float = 0.0


class Received(NamedTuple):
    """A frame arrived. Its messages are decoded but not yet parsed."""

    source: Source
    messages: Sequence[tuple[Any, ...]]
    age_ms: float = 0.0
    """Estimated time in transit."""


class Persisted(NamedTuple):
    """The writes with these store tokens are durable."""

    tokens: list[Any]


class PeerUp(NamedTuple):
    """A link to a member opened."""

    node: NodeId
    protocol: int = PROTOCOL_MAX
    """The version negotiated for the link."""
    clock: ClockReading | None = None
    """From the peer's handshake."""
    incarnation: str = ""
    """From the peer's handshake."""


class PeerDown(NamedTuple):
    """The link to a member closed; requests sent over it will get no response."""

    node: NodeId
    reason: str


class ClientGone(NamedTuple):
    """A client connection closed; responses to it are dropped."""

    source: int


class Tick(NamedTuple):
    """A timer deadline passed."""


class Reinstate(NamedTuple):
    """Return a register from a quarantined store. It is answered like a client's `StrongPut`."""

    source: int
    id: int
    key: ItemKey
    register: bytes
    newest_stamp: int | None
    """Refuse if operations after this stamp have been forgotten, unless it is None."""
    replaces_tombstone: bool


Event: TypeAlias = Received | Persisted | PeerUp | PeerDown | ClientGone | Tick | Reinstate


class Send(NamedTuple):
    """Send a message to one peer or client."""

    to: Source
    message: Message


class Broadcast(NamedTuple):
    """Send a message to several peers, encoding it once."""

    to: tuple[NodeId, ...]
    message: Message


class Disconnect(NamedTuple):
    """Close the link of a peer or client that violated the protocol."""

    to: Source
    reason: str


Effect: TypeAlias = Send | Broadcast | Disconnect
