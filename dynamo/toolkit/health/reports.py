"""What one member reports about itself, as typed values.

Every field has a default and unknown fields are ignored, because members may run other releases.
"""

from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from dynamo.errors import AccessDenied, Unavailable
from dynamo.messages.diagnostics import DIAGNOSTICS_REQUEST, DIAGNOSTICS_RESPONSE
from dynamo.messages.kv import STATUS_REQUEST, STATUS_RESPONSE
from dynamo.protocol import PROTOCOL_MIN

Ask: TypeAlias = Callable[..., Awaitable[Any]]
"""`(request kind, response kind, *fields after the id)` to one member. Raises Unavailable."""

Buckets: TypeAlias = tuple[tuple[int, int], ...]
"""(slot, count) for the non-empty slots of a `LatencyHistogram`."""

SAMPLE_INTERVAL_MS = 2000
GROWTH_WINDOW_S = 600.0
"""The time over which a node measures the growth of its data."""

# The alerts of deploy/monitoring use the same thresholds.
DISK_HUNG_S = 10.0
DISK_SLOW_S = 0.1
STUTTER_SHARE = 0.2
LOSSY_SHARE = 0.02


class DiskStatus(Struct, frozen=True):
    """The sizes are 0 for a node that keeps its data in memory."""

    full: bool = False
    used_bytes: int = 0
    allocated_bytes: int = 0
    limit_bytes: int = 0
    free_bytes: int = 0
    reserve_bytes: int = 0
    compacting: bool = False
    warning: str = ""
    encryption: dict[str, object] | None = None
    has_key_file: bool = False
    plaintext_copies: bool = False
    """Whether an encrypted node allows unencrypted snapshots and backups."""
    erased_tables: tuple[int, ...] = ()
    """The ids of the tables that have left the node's region, and are in none of its files."""
    erasure_waits_for: str = ""


class PeerView(Struct, frozen=True):
    """One member as seen by the failure detector of another."""

    state: str = "alive"
    for_s: float = 0.0
    answers: bool = True
    clock_ahead_ms: int = 0


class ClockStatus(Struct, frozen=True):
    """A node's cluster time (dynamo.model.cluster_time)."""

    source: str = ""
    ahead_ms: int = 0
    """How far the system clock is ahead of the time that the node works with."""
    deletion_behind_ms: int = 0
    """A step of the clock that the deletion of expired values has yet to follow."""


class Versions(Struct, frozen=True):
    """Protocol versions (dynamo.protocol)."""

    active: int = PROTOCOL_MIN
    supported: int = PROTOCOL_MIN


class TreeCounts(Struct, frozen=True):
    """Merkle trees shared with one co-owner, and those that were found equal."""

    trees: int = 0
    in_sync: int = 0


class CopyGroup(Struct, frozen=True):
    """A member's replicas of the tables that share Merkle trees (dynamo.repair.copies)."""

    tables: tuple[str, ...] = ()
    partitions: int = 0
    unconfirmed: dict[str, tuple[int, ...]] = {}
    """By co-owner, the partitions in which the member may lack some of its writes."""
    compared_age_ms: int | None = None
    swept_age_ms: int | None = None
    unequal: dict[str, tuple[int, ...]] = {}
    """By co-owner, the confirmed partitions whose hashes differed in their last comparison."""
    diverged: dict[str, tuple[int, ...]] = {}
    """The same where repair has failed to remove a difference."""

    @property
    def has_comparisons(self) -> bool:
        """Whether there is a co-owner to compare with."""
        return self.compared_age_ms is not None or bool(self.unconfirmed)

    def measure_unswept_s(self, uptime_s: float) -> float:
        """Return the age of the oldest sweep, or the uptime until the first has finished."""
        return uptime_s if self.swept_age_ms is None else self.swept_age_ms / 1000


class TransferCounts(Struct, frozen=True):
    """Partitions that a node gains in a ring change."""

    copied: int = 0
    of: int = 0
    paused: bool = False


class RingChange(Struct, frozen=True):
    """The progress of a ring change; `waiting` counts partitions by reason."""

    what: str = ""
    partitions: int = 0
    ready: int = 0
    waiting: dict[str, int] = {}
    blockers: tuple[str, ...] = ()


class OpenRestore(Struct, frozen=True):
    """An unfinished restore of these tables or, without any, of the cluster."""

    tables: tuple[str, ...] = ()
    began_ms: int = 0
    """0 if a client of an earlier release began it."""


class ArchiveStatus(Struct, frozen=True):
    """A continuous backup, as far as its archiver has told one node."""

    lag_ms: int = 0
    has_archiver: bool = False
    problem: str = ""
    """Which tables are behind, and why."""
    left_out: tuple[str, ...] = ()
    """This node's tables that neither this nor another continuous backup takes."""
    skipped: tuple[str, ...] = ()
    """This node's tables that this one does not take, even if that is on purpose."""


class StoreStatus(Struct, frozen=True):
    """What tells a node's store from a copy of it."""

    place: str
    """A digest of the node's address, and of its directory's path and inode."""
    boots: tuple[int, ...]
    """The numbers of its latest starts, oldest first."""
    up_since_ms: int = 0
    """Stays the same while any node of the cluster runs."""
    host_boot: str = ""
    """Stays the same until the node's machine or container restarts."""


class TrialStatus(Struct, frozen=True):
    """The last trial restore from a location."""

    failure: str = ""
    is_overdue: bool = False


class HotKey(Struct, frozen=True):
    """A frequently requested item, with lower bounds on its traffic."""

    table: str = ""
    key: bytes = b""
    sort_key: bytes = b""
    share: float = 0.0
    per_second: int = 0


class RegionView(Struct, frozen=True):
    """The replication between a node's region and another one."""

    lag_ms: int = 0
    """From the other region to this one."""
    unshipped: int = 0
    """This node's writes that the other region has not confirmed."""
    watermark_ms: int = 0
    """0 while the lag is unknown, as after a start."""
    waits_for: tuple[str, ...] = ()
    """The nodes that hold back the watermark of this node's writes."""


class NodeStatus(Struct, frozen=True):
    """The part of `dynamo status` that the tools act on."""

    state: str = "unreachable"
    actor: str = ""
    cluster_name: str | None = None
    metrics_port: int = 0
    ring_epoch: int = 0
    partitions: int = 0
    partitions_missing: int = 0
    operations_in_flight: int = 0
    peers: dict[str, str] = {}
    members: dict[str, PeerView] = {}
    clock: ClockStatus = ClockStatus()
    protocol: Versions = Versions()
    disk: DiskStatus = DiskStatus()
    hints: dict[str, int] = {}
    hints_bytes: int = 0
    repairs_queued: int = 0
    tombstones_waiting: int = 0
    trees_growing: int = 0
    in_sync: dict[str, TreeCounts] = {}
    in_sync_age_ms: int = 0
    copies: tuple[CopyGroup, ...] = ()
    transfers: TransferCounts | None = None
    table_copy_paused: bool = False
    """Whether it lacks the disk space to copy a plain table whose N or regions are changing."""
    change: RingChange | None = None
    waits_for_vote: bool = False
    """Whether it has lost its disk, and no epoch has given it a vote again."""
    waits_for_epoch: bool = False
    """Whether it has lost its disk, and too few voters have confirmed its epoch since."""
    restores: tuple[OpenRestore, ...] = ()
    table_losses_ms: tuple[tuple[int, int], ...] = ()
    """The id and time of each table that was rewound without the others."""
    torn_ms: int = 0
    """When the replicas last returned to different instants; 0 if never."""
    restoring: bool = False
    """Whether it expects more records from a restore of the cluster."""
    restored_from: str | None = None
    """The checksum of the snapshot that the cluster was last restored from."""
    snapshot_lacking: tuple[int, ...] = ()
    """The partitions that are missing from the snapshot that it serves."""
    archives: dict[str, ArchiveStatus] = {}
    trials: dict[str, TrialStatus] = {}
    store: StoreStatus | None = None
    ancestors: tuple[str, ...] = ()
    """The cluster's oldest incarnations, which outlast the replacement of all its disks."""
    hottest: tuple[HotKey, ...] = ()
    regions: dict[str, RegionView] = {}
    partitions_merged: int = 0
    waits_for_consent: bool = False
    bootstrapped_again: bool = False
    """It waits for consent because its new disk was bootstrapped, not because of a snapshot."""
    rebuild_waits_for: tuple[str, ...] = ()
    """The members that must finish their own rebuilds before this one can."""
    rebuild_cannot_reach: tuple[str, ...] = ()
    """Those that must return before it can."""

    @property
    def is_reachable(self) -> bool:
        """Whether the member responded."""
        return self.state != "unreachable"

    @property
    def hint_count(self) -> int:
        """The hints that the node keeps, for all owners."""
        return sum(self.hints.values())

    @property
    def compared_age_ms(self) -> int:
        """The longest time since a comparison. Beside a hot item, a match may never occur."""
        return max(map(self.measure_uncompared_ms, self.copies), default=0)

    def measure_uncompared_ms(self, group: CopyGroup) -> int:
        """Return the age of a group's oldest comparison, or of the epoch until the first."""
        if group.compared_age_ms is not None:
            return group.compared_age_ms
        return self.in_sync_age_ms if group.has_comparisons else 0


class RingSettings(Struct, frozen=True):
    """What a node's own configuration asks of the ring. An empty label asks nothing."""

    host: str = ""
    zone: str = ""
    weight: float = 1.0
    workers: int = 1
    overridden: tuple[str, ...] = ()
    """The settings that a later commit has changed in the ring."""


class HostFacts(Struct, frozen=True):
    """A node's process, settings and machine."""

    wall_ms: int = 0
    uptime_s: float = 0.0
    release: str = ""
    skew_limit_ms: int = 0
    exchange_interval_ms: int = 0
    open_files_limit: int = 0
    clients: int = 0
    clients_limit: int = 0
    clients_configured: int = 0
    """Exceeds `clients_limit` if the open-files limit is too low."""
    durability: str = "fsync"
    disk_total_bytes: int = 0
    log_bytes: int = 0
    memtable_bytes: int = 0
    memtable_limit_bytes: int = 0
    hints_limit_bytes: int = 0
    damaged_keys: int = 0
    keys_repaired: int = 0
    listens_beyond_loopback: bool = False
    tls_mode: str = ""
    """Empty without TLS."""
    certificate_expiry_s: dict[str, float] = {}
    """Unix times, for `node` and `ca`."""
    tls_reload_failed: bool = False
    machine: str = ""
    """Equal for all processes under one running kernel, even in containers; empty if unknown."""
    refused_peer: str = ""
    """Why it has lately taken a node for a clone's."""
    moved_peers: dict[str, str] = {}
    """The old and new host of each member that it has lately accepted on another one."""
    limits: dict[str, int] = {}
    """The section `limits`."""
    ring_settings: RingSettings | None = None
    cluster_id_digest: str = ""
    inactive_fast_paths: tuple[str, ...] = ()
    """Keys of `fast_paths.FAST_PATHS`."""
    start_settings: dict[str, str] = {}
    """See `cluster_file.start_settings`."""
    former_members: tuple[str, ...] = ()
    """The nodes that it has seen leave."""


class TrafficSample(Struct, frozen=True, array_like=True):
    """One node's requests during one interval. Rates are per second."""

    slot: int
    """The wall time at the end of the interval, in units of `SAMPLE_INTERVAL_MS`."""
    writes: float
    reads: float
    replica_reads: float
    failures: float
    write_latency: Buckets
    read_latency: Buckets
    fsync_latency: Buckets


class UpkeepStatus(Struct, frozen=True):
    """How far a node's upkeep of all transactional tables is behind."""

    expiry_lag_seconds: float = 0.0
    change_log_lag_seconds: float = 0.0
    backfill_lag_seconds: float = 0.0


class JobLag(Struct, frozen=True):
    """How long a background job's oldest unfinished work has been due."""

    lag_s: float = 0.0
    is_growing: bool = False


class Backlogs(Struct, frozen=True):
    """The lags of a node's background jobs (see `jobs`), and the growth of its data."""

    jobs: dict[str, JobLag] = {}
    growth_bytes_per_s: float = 0.0
    observed_s: float = 0.0
    """The time over which the growth was measured; 0 just after a start."""
    device: int = 0
    """Equal for the nodes of one machine that share a file system."""


class Vitals(Struct, frozen=True):
    """What a process has measured of itself within the last 15 to 20 s."""

    disk_wait_s: float = 0.0
    """The age of the oldest unfinished write."""
    disk_sync_s: float = 0.0
    """The median time of a small synced write."""
    disk_error: str = ""
    quarantined: tuple[str, ...] = ()
    """The paths of stores that were moved aside and not recovered."""
    recovered: tuple[str, ...] = ()
    """Those of the recovered ones, which stay until an operator deletes them."""
    erased_from: dict[str, tuple[int, ...]] = {}
    """The recovered stores from which the node erases moved tables, and the ids that are done."""
    paused_share: float = 0.0
    packet_loss: dict[str, float] | None = None
    """The share lost on the way to each linked node; None if the system does not count it."""
    throttled_share: float = 0.0
    """The part of `paused_share` that the CPU limit of a cgroup has caused."""

    @property
    def is_disk_hung(self) -> bool:
        return self.disk_wait_s >= DISK_HUNG_S

    @property
    def is_disk_slow(self) -> bool:
        return self.disk_sync_s >= DISK_SLOW_S

    @property
    def can_write(self) -> bool:
        """Whether the disk completes writes, however slowly."""
        return not (self.is_disk_hung or self.disk_error)

    @property
    def is_stuttering(self) -> bool:
        return self.paused_share >= STUTTER_SHARE

    def list_lossy_links(self) -> list[tuple[str, float]]:
        """Return the nodes to which too many packets are lost, each with the share."""
        return [each for each in (self.packet_loss or {}).items() if each[1] >= LOSSY_SHARE]


class Diagnostics(Struct, frozen=True):
    """The content of a DiagnosticsResponse."""

    host: HostFacts | None = None
    traffic: tuple[TrafficSample, ...] = ()
    delays: dict[str, tuple[tuple[float | None, int], ...]] = {}
    """Cumulative (bound in ms, count) of frames from each peer; under "" of local writes."""
    upkeep: UpkeepStatus | None = None
    """None unless the node maintains transactional tables."""
    vitals: Vitals | None = None
    backlogs: Backlogs | None = None


class NodeReport(NamedTuple):
    """One member's reports, or the `reason` why it did not respond."""

    address: str
    status: NodeStatus = NodeStatus()
    diagnostics: Diagnostics = Diagnostics()
    reason: str = ""

    @property
    def is_reachable(self) -> bool:
        """Whether the member responded."""
        return self.status.is_reachable

    @property
    def host(self) -> HostFacts | None:
        """None if the member is unreachable."""
        return self.diagnostics.host

    @property
    def vitals(self) -> Vitals | None:
        """None if the member is unreachable."""
        return self.diagnostics.vitals


async def fetch_report(
    ask: Ask, address: str, samples: int = 0, with_delays: bool = False
) -> NodeReport:
    """Request a member's status and diagnostics."""
    try:
        status = msgspec.convert((await ask(STATUS_REQUEST, STATUS_RESPONSE)).status, NodeStatus)
        response = await ask(DIAGNOSTICS_REQUEST, DIAGNOSTICS_RESPONSE, samples, with_delays)
        return NodeReport(address, status, msgspec.convert(response.report, Diagnostics))
    except Unavailable as error:
        return NodeReport(address, reason=error.failure.message)
    except AccessDenied as error:  # members may differ while authorization is turned on
        return NodeReport(address, reason=str(error))
    except msgspec.ValidationError as error:
        return NodeReport(address, reason=f"its report cannot be read: {error}")
