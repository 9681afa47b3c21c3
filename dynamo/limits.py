"""Configurable limits and timeouts, validated on construction.

`NodeLimits` and `Timing` may differ between nodes, and `Limits` during a rolling restart.
Field docstrings generate docs/reference/configuration.md.
"""

import re
from collections.abc import Iterable
from dataclasses import dataclass, fields, replace
from typing import Final

KIB = 1024
MIB = 1024 * KIB

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")

SHIPMENT_LINGER_MS = 20.0
"""How long a write waits for others to share its shipment. Raising it adds to the lag; lowering it
takes more messages."""
LARGE_WRITE_BYTES: Final = 4096
"""Smaller writes bypass a node's write window; the limits on operations in flight bound them."""
MERGEABLE_FACTOR: Final = 10
"""A put whose caller has a merge function may fill an item to this multiple of `siblings_max`."""
TICK_MS = 5.0
"""A node's timers fire up to this late. Lowering it causes more wake-ups under load."""


class ConfigError(ValueError):
    """An invalid setting: `path` names it (`tables.cart.w`) and `sentence` gives the problem."""

    def __init__(self, path: str, sentence: str) -> None:
        super().__init__(f"{path}: {sentence}" if path else sentence)
        self.path = path
        self.sentence = sentence


@dataclass(frozen=True)
class Limits:
    """Size limits. Give all nodes the same, because any of them may coordinate a request."""

    key_bytes_max: int = KIB
    """Longest partition key. Raising it enlarges indexes; lowering it makes longer existing keys
    inaccessible."""
    sort_key_bytes_max: int = KIB
    """Longest sort key, with the same trade-off. 0 allows only the empty sort key."""
    value_bytes_max: int = MIB
    """Largest value. Raising it lengthens frames and syncs; lowering it rejects larger puts, but
    stored values stay readable."""
    siblings_max: int = 100
    """Siblings per record before a put must merge them. With a merge function it is ten times as
    many, up to 1,000. Raising it makes contended keys costlier to read; lowering it rejects blind
    writes sooner."""
    record_bytes_max: int = 8 * MIB
    """Largest record that a put may create, including siblings; replica merges are exempt. Raising
    it needs larger frames; lowering it rejects puts to keys with many siblings."""
    operations_max: int = 64
    """Operation ids that a record usually keeps for deduplication. Raising it costs about 30 bytes
    per id; lowering it makes retries on a hot key return `unknown` sooner."""
    retry_window_ms: int = 10_000
    """How long a retried write is deduplicated. Raising it keeps ids longer; lowering it makes late
    retries return `unknown`."""
    frame_bytes_max: int = 24 * MIB
    """Largest frame, at least 2 x `record_bytes_max`. Raising it lets a peer tie up more memory;
    lowering it can stall the repair of large merged records."""

    def __post_init__(self) -> None:
        self.validate()

    def validate(self, path: str = "limits") -> None:
        """Raise ConfigError if a limit is out of range or too small for another."""
        _check_integer_fields(self, path, zero_allowed=("sort_key_bytes_max",))
        for name in ("key_bytes_max", "sort_key_bytes_max"):
            check_integer(f"{path}.{name}", getattr(self, name), 0, 16 * KIB)
        if self.record_bytes_max < self.value_bytes_max + 64 * KIB:
            raise ConfigError(
                f"{path}.record_bytes_max",
                f"{self.record_bytes_max} is too small for one value of {self.value_bytes_max} "
                "bytes and 64 KiB of versions; raise it or lower value_bytes_max",
            )
        if self.frame_bytes_max < 2 * self.record_bytes_max:
            raise ConfigError(
                f"{path}.frame_bytes_max",
                f"{self.frame_bytes_max} is below 2 x record_bytes_max "
                f"({2 * self.record_bytes_max}); raise it to fit a merged record",
            )


@dataclass(frozen=True)
class NodeLimits:
    """Resource limits of one node."""

    operations_in_flight_max: int = 4096
    """Concurrent client operations; more fail with `Overloaded`. Raising it costs memory and
    queueing time; lowering it sheds bursts sooner."""
    operations_per_client_max: int = 1024
    """Concurrent operations per connection. Raising it lets one client starve others; lowering it
    slows a single busy client."""
    clients_max: int = 8192
    """Client connections; more are rejected, except a few of the `dynamo` command, the console and
    starting nodes. Each costs a descriptor and a few KiB. Every client connects to every node."""
    link_bytes_max: int = 32 * MIB
    """Unsent bytes per connection before it is closed; at three quarters, a client must retry its
    large reads. Raising it holds more memory for a stalled peer; lowering it lets bursts of large
    values break links between nodes."""
    clients_bytes_max: int = 256 * MIB
    """Buffered bytes of all clients before the largest user is disconnected. Raising it costs
    memory; lowering it disconnects clients during bursts."""
    memory_table_bytes_max: int = 128 * MIB
    """Size of the active and frozen memtables together; writes slow down near it and are rejected
    at it. Raising it gives fewer, longer checkpoints and slower recovery; lowering it writes more
    to disk."""
    disk_reserve_bytes: int = 256 * MIB
    """Free space kept for checkpoints and deletes; below it, puts are rejected. Raising it leaves
    less for data; lowering it shrinks the memtable on a nearly full disk. A node keeps at least
    16 MiB."""
    repairs_queued_max: int = 1000
    """Queued read repairs; more are dropped until a later read. Raising it costs memory; lowering
    it slows convergence under load."""
    forwards_max: int = 1024
    """Concurrent requests forwarded to owners; more fail with `Overloaded`. Raising it costs
    memory; lowering it sheds clients that do not route by the ring sooner."""
    hints_bytes_max: int = 256 * MIB
    """Space for hints; when it is full, the next fallback node is used. Raising it covers longer
    outages; lowering it leaves more to anti-entropy."""
    background_share_min: float = 1 / 32
    """The lowest fraction of full speed to which background work is throttled. Raising it speeds up
    repair under load (1 disables the throttle); lowering it favours client latency."""
    archive_bytes_max: int = 1024 * MIB
    """Log kept for a continuous backup that lags; beyond it, or if the disk runs low, the oldest is
    dropped. Raising it bridges longer outages of the archiver; lowering it saves disk space."""
    watch_writes_max: int = 100_000
    """The newest writes to this node, of all tables, that change streams can still deliver, also
    after a restart. Raising it lets consumers lag further; lowering it saves about 150 bytes of
    memory per write."""
    watch_bytes_max: int = 32 * MIB
    """Bytes of recent versions of strong items that change streams can still deliver. Each version
    counts with 200 extra bytes. The same limit applies separately to the keys of the writes that
    `watch_writes_max` keeps. Raising it lets consumers lag further; lowering it saves memory, and
    disk writes in each checkpoint."""
    watched_tables_bytes_max: int = 32 * MIB
    """Additional change history for the tables that have been watched. Each such table is
    guaranteed an equal share. A write counts with its key, 200 bytes and, in a strong table, its
    value. Raising it lets consumers lag further; lowering it saves memory and disk space."""

    def __post_init__(self) -> None:
        self.validate()

    def validate(self, path: str = "limits") -> None:
        """Raise ConfigError if a bound is out of range."""
        _check_integer_fields(self, path, zero_allowed=("disk_reserve_bytes",))
        share = self.background_share_min
        if not isinstance(share, int | float) or not 0 < share <= 1:
            raise ConfigError(
                f"{path}.background_share_min", f"{share!r} must be a share above 0, up to 1"
            )
        if self.operations_per_client_max > self.operations_in_flight_max:
            raise ConfigError(
                f"{path}.operations_per_client_max",
                f"{self.operations_per_client_max} for one client is above the node's "
                f"operations_in_flight_max={self.operations_in_flight_max}",
            )
        if self.clients_bytes_max < self.link_bytes_max:
            raise ConfigError(
                f"{path}.clients_bytes_max",
                f"{self.clients_bytes_max} for all clients is below link_bytes_max="
                f"{self.link_bytes_max} for each",
            )


def count_required_clients(clients_max: int) -> int:
    """Return the connections for which a node's open-files limit should leave room.

    The default `clients_max` is more than the common limit of 4096 files allows.
    """
    return 2048 if clients_max == NodeLimits.clients_max else clients_max


@dataclass(frozen=True)
class Timing:
    """Protocol timeouts and intervals. The defaults are the `lan` preset."""

    request_timeout_ms: int = 1000
    """Default request timeout. Raising it makes callers wait longer during faults; lowering it
    turns slow syncs into `unknown` writes."""
    hedge_delay_ms_min: int = 2
    """Lower bound of the hedge delay. Lowering it sends more extra reads, up to the budget."""
    hedge_delay_ms_max: int = 200
    """Upper bound of the hedge delay (the recent p95), after which a read queries one more replica.
    Raising it lengthens tail latency."""
    hedge_budget: float = 0.05
    """Hedged reads as a fraction of all reads. Raising it trades load for tail latency; at 0 a dead
    replica costs a full timeout."""
    repair_delay_ms: int = 100
    """How long read repair waits for late replicas. Raising it avoids needless repairs; lowering it
    converges sooner."""
    exchange_interval_ms: int = 10_000
    """Anti-entropy interval for each pair of owners. Raising it leaves unread keys divergent
    longer; lowering it adds idle traffic."""
    tombstone_age_ms: int = 86_400_000
    """Minimum tombstone age for GC in tables of every kind, which also waits for all owners.
    Raising it keeps more tombstones; lowering it makes outcome queries and late retries return
    `unknown` sooner. It must exceed `retry_window_ms` plus client clock skew, and the hour for
    which sessions keep contexts, or reads of items that others deleted can fail."""
    reconnect_delay_ms_min: int = 50
    """Initial reconnect backoff, which doubles with jitter. Lowering it dials more often."""
    reconnect_delay_ms_max: int = 2000
    """Longest reconnect backoff. Raising it finds a recovered peer later."""
    handshake_timeout_ms: int = 2000
    """Time allowed for a handshake. Raising it lets stalled connections linger; lowering it may
    keep a busy host from connecting."""
    ping_interval_ms: int = 500
    """Keepalive interval on idle peer links. Raising it detects broken links later; lowering it
    adds idle traffic."""
    idle_timeout_ms: int = 2000
    """A peer link that is silent this long is closed; at least 2 x `ping_interval_ms`. Raising it
    prolongs hedging around a stalled peer; lowering it mistakes pauses for failures."""
    probe_interval_ms: int = 250
    """SWIM probe and gossip interval. A stalled peer is suspected after about 1.2 intervals plus
    the probe timeout. Lowering it adds idle traffic (per interval, 2 messages per node and 2 per
    pair, for up to 10 peers of each node)."""
    patience_ms_min: int = 250
    """Lower bound of the probe timeout. Lowering it makes busy nodes look failed."""
    patience_ms_max: int = 1000
    """Upper bound of the probe timeout (mean + 6 deviations of recent round trips). Raising it
    delays suspicion."""
    suspicion_ms: int = 5000
    """A suspect is declared dead after this plus two probe timeouts; no data moves as a result.
    Raising it delays that; lowering it leaves less time to refute."""
    hold_ms_max: int = 30_000
    """Cap on how long a flapping peer is tried last: `probe_interval_ms` x 2^(suspicions in the
    last minute). Raising it avoids such peers longer; lowering it lets them slow more requests."""
    client_idle_timeout_ms: int = 300_000
    """Idle client connections are closed after this. Raising it keeps half-open connections longer;
    lowering it causes more reconnects."""
    skew_ms_max: int = 500
    """How far a client timestamp may be ahead of the node's clock. Raising it lets a fast clock win
    `lww` conflicts longer; lowering it corrects clients more often."""
    drain_timeout_ms: int = 10_000
    """Time for in-flight requests after SIGTERM. Raising it slows restarts; lowering it ends more
    requests as `unknown`."""

    def __post_init__(self) -> None:
        self.validate()

    def validate(self, path: str = "timing") -> None:
        """Raise ConfigError if a delay is out of range or contradicts another."""
        _check_integer_fields(
            self, path, zero_allowed=("repair_delay_ms", "skew_ms_max", "drain_timeout_ms")
        )
        if not isinstance(self.hedge_budget, int | float) or not 0 <= self.hedge_budget <= 1:
            raise ConfigError(
                f"{path}.hedge_budget",
                f"{self.hedge_budget!r} must be a share of all reads, from 0 to 1",
            )
        for name in ("hedge_delay_ms", "reconnect_delay_ms", "patience_ms"):
            minimum, maximum = getattr(self, f"{name}_min"), getattr(self, f"{name}_max")
            if minimum > maximum:
                raise ConfigError(f"{path}.{name}_min", f"{minimum} is above {name}_max={maximum}")
        if self.idle_timeout_ms < 2 * self.ping_interval_ms:
            raise ConfigError(
                f"{path}.idle_timeout_ms",
                f"{self.idle_timeout_ms} is below 2 x ping_interval_ms={self.ping_interval_ms}; "
                "raise it, or idle links will close between pings",
            )


def check_integer(path: str, value: object, minimum: int, maximum: int | None = None) -> None:
    """Raise ConfigError unless `value` is an integer within the inclusive bounds."""
    bounds = f"of at least {minimum}" if maximum is None else f"from {minimum} to {maximum}"
    if not isinstance(value, int) or isinstance(value, bool):
        raise ConfigError(path, f"{value!r} must be a whole number {bounds}")
    if value < minimum or (maximum is not None and value > maximum):
        raise ConfigError(path, f"{value!r} must be a whole number {bounds}")


def check_name(path: str, name: object) -> None:
    """Raise ConfigError unless `name` is safe in paths, metric labels and commands."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise ConfigError(
            path,
            f"{name!r} must be 1 to 63 letters, digits, `.`, `_` or `-`, and start with a letter "
            "or digit",
        )


def check_choice(path: str, value: object, choices: Iterable[str]) -> None:
    """Raise ConfigError unless `value` is one of `choices`."""
    choices = tuple(choices)
    if value not in choices:
        raise ConfigError(path, f"{value!r} must be {' or '.join(choices)}")


def check_boolean(path: str, value: object) -> None:
    """Raise ConfigError unless `value` is true or false."""
    if not isinstance(value, bool):
        raise ConfigError(path, f"{value!r} must be true or false")


def _check_integer_fields(
    value: Limits | NodeLimits | Timing, path: str, zero_allowed: tuple[str, ...]
) -> None:
    for field in fields(value):
        if field.type is int:
            minimum = 0 if field.name in zero_allowed else 1
            check_integer(f"{path}.{field.name}", getattr(value, field.name), minimum)


LAN = Timing()
WAN = replace(
    LAN,
    request_timeout_ms=5000,
    hedge_delay_ms_min=50,
    hedge_delay_ms_max=1000,
    repair_delay_ms=500,
    exchange_interval_ms=60_000,
    handshake_timeout_ms=10_000,
    ping_interval_ms=2000,
    idle_timeout_ms=10_000,
    probe_interval_ms=1000,
    patience_ms_min=1000,
    patience_ms_max=4000,
    suspicion_ms=20_000,
)
LOCAL = replace(LAN, reconnect_delay_ms_min=20, reconnect_delay_ms_max=500)
TEST = replace(
    LOCAL,
    repair_delay_ms=20,
    ping_interval_ms=100,
    idle_timeout_ms=1000,
    probe_interval_ms=100,
    patience_ms_min=100,
    patience_ms_max=400,
    suspicion_ms=1000,
    hold_ms_max=2000,
)

PRESETS: dict[str, Timing] = {"lan": LAN, "wan": WAN, "local": LOCAL, "test": TEST}
"""`lan`: one data centre. `wan`: distant zones. `local`: one machine. `test`: short timeouts."""


def check_unique(what: str, values: Iterable[tuple[str, object]]) -> None:
    seen: set[object] = set()
    for path, value in values:
        if value in seen:
            raise ConfigError(path, f"duplicate {what} {value}; choose a unique one")
        seen.add(value)
