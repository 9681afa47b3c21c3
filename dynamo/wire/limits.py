"""Connection limits and timeouts."""

from dataclasses import dataclass

from dynamo.wire.frames import FRAME_BYTES_MAX, FRAME_BYTES_TARGET


@dataclass(frozen=True, slots=True)
class LinkLimits:
    """Per connection, except the connection counts and `clients_bytes_max`, which are per set."""

    outgoing_bytes_max: int = 32 << 20
    """Unsent bytes at which the link is aborted; hints and retries are cheaper than buffering.
    Raising it: longer stalls are tolerated at more memory; lowering it: bursts break healthy links.
    """
    frame_bytes_max: int = FRAME_BYTES_MAX
    """A receiver closes the link on a larger frame; senders refuse to produce one."""
    frame_bytes_target: int = FRAME_BYTES_TARGET
    """Messages are split into frames of about this size."""
    handshake_timeout_ms: int = 5000
    """The time allowed for the handshake, and for a whole dial."""
    goodbye_timeout_ms: int = 1000
    """The time a closing link has to flush before it is aborted."""
    ping_interval_ms: int = 500
    """Silence after which a ping is sent. Raising it: less idle traffic, slower detection."""
    idle_timeout_ms: int = 2000
    """Silence after which a link is aborted; at least two ping intervals. Raising it: slow peers
    are tolerated; lowering it: failures are detected sooner."""
    client_idle_timeout_ms: int = 300_000
    """A client is disconnected after this long without a complete request. Raising it: stalled
    clients keep their slots longer; lowering it: idle clients reconnect more often."""
    clients_bytes_max: int = 256 << 20
    """The total of all clients' send and receive buffers. Above it the largest are disconnected at
    each ping interval. Raising it: more memory; lowering it: bursts break connections."""
    connections_max: int = 1024
    """Concurrent clients; more are refused with `too many connections`. Peers do not count."""
    handshakes_max: int = 64
    """Room on top of `connections_max` for connections that are not open yet, or are closing. At
    the bound the oldest of them is reset, so silent connections cannot keep a peer out. Higher:
    more descriptors; lower: a burst at a full node may reset a slow handshake.
    Administrative connections may keep a quarter of this room."""

    def __post_init__(self) -> None:
        if not 64 <= self.frame_bytes_target <= self.frame_bytes_max <= self.outgoing_bytes_max:
            raise ValueError(
                "frame_bytes_target, frame_bytes_max and outgoing_bytes_max must rise in this"
                f" order from 64, not {self.frame_bytes_target}, {self.frame_bytes_max},"
                f" {self.outgoing_bytes_max}"
            )
        if self.idle_timeout_ms < 2 * self.ping_interval_ms:
            raise ValueError(
                f"idle_timeout_ms {self.idle_timeout_ms} must be at least twice"
                f" ping_interval_ms {self.ping_interval_ms}"
            )
        if min(self.ping_interval_ms, self.handshake_timeout_ms, self.goodbye_timeout_ms) <= 0:
            raise ValueError("timeouts and intervals must be above zero")
        if min(self.connections_max, self.handshakes_max) < 1:
            raise ValueError("connections_max and handshakes_max must be at least 1")
