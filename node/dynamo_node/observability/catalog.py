"""Every metric that a node exports. The tables of docs/reference/metrics.md are generated from it.

Names and labels are public.
"""

from typing import Literal, NamedTuple


class MetricSpec(NamedTuple):
    """The declaration of one metric."""

    type: Literal["counter", "gauge", "histogram"]
    name: str
    help: str
    labels: tuple[str, ...] = ()
    source: str = ""
    """The attribute of `Metrics`, `NodeState` or `EngineState` to read, if it is not `name`."""

    @property
    def full_name(self) -> str:
        """The name as Prometheus shows it."""
        return f"dynamo_{self.name}_total" if self.type == "counter" else f"dynamo_{self.name}"


CATALOG: dict[str, list[MetricSpec]] = {
    "Requests": [
        MetricSpec(
            "histogram",
            "operation_seconds",
            "Latency at the coordinator (`put`, `get`, `touch`, `outcome`, a `query` page) or "
            "replica (`replica_put`, `replica_get`). Outcomes: `ok`, `failed` (nothing changed), "
            "`unknown` (a replica may hold the write).",
            labels=("operation", "outcome"),
        ),
        MetricSpec(
            "histogram",
            "get_siblings",
            "Values returned per get; 0 is not found.",
            source="siblings",
        ),
        MetricSpec(
            "histogram",
            "change_stream_lag_writes",
            "Writes by which a consumer still lagged after each response.",
        ),
        MetricSpec(
            "counter", "hedges", "Reads sent to an extra replica because the first were slow."
        ),
        MetricSpec(
            "counter",
            "read_samples",
            "Gets that were compared with the other owners.",
            labels=("table",),
        ),
        MetricSpec(
            "counter",
            "estimated_reads",
            "Gets that those samples stand for: the denominator of the next three.",
            labels=("table",),
        ),
        MetricSpec(
            "counter",
            "stale_reads",
            "Estimated gets that missed a write at least `age_ms` old: 10, 100, 1000 or 10000.",
            labels=("table", "age_ms"),
        ),
        MetricSpec(
            "counter",
            "stale_reads_at_r1",
            "Estimated gets that would have missed such a write at R=1.",
            labels=("table", "age_ms"),
        ),
        MetricSpec(
            "counter",
            "unverified_reads",
            "Estimated gets that could not be checked, because too few owners answered.",
            labels=("table",),
        ),
        MetricSpec("counter", "forwards", "Requests forwarded to an owner by a non-owner."),
        MetricSpec(
            "counter",
            "fallback_coordinations",
            "Puts coordinated by this non-owner because no owner was reachable.",
        ),
        MetricSpec("counter", "too_many_siblings", "Puts rejected at the sibling limit."),
        MetricSpec(
            "counter",
            "invalid_requests",
            "Operations that `failed` through the caller's fault: bad arguments, an unknown table, "
            "too many siblings or an outdated ring.",
        ),
        MetricSpec("counter", "overloaded", "Operations rejected by admission control."),
        MetricSpec(
            "counter",
            "deadline_exceeded",
            "Operations rejected because they arrived after their deadline.",
        ),
        MetricSpec(
            "counter",
            "requests_unauthenticated",
            "Messages without valid credentials. Permissive mode counts and serves them.",
        ),
        MetricSpec(
            "counter",
            "requests_denied",
            "Messages that no role of the user grants. Permissive mode counts and serves them.",
        ),
        MetricSpec("counter", "requests_rate_limited", "Messages rejected by a rate limit."),
        MetricSpec("gauge", "operations_in_flight", "Client operations in progress."),
        MetricSpec(
            "gauge",
            "hottest_key_share",
            "Lower bound on the hottest key's share of recent requests; 0 below 2 %. `dynamo "
            "status` names the key.",
        ),
    ],
    "Repair": [
        MetricSpec("counter", "partial_reads", "Reads answered by fewer than R owners."),
        MetricSpec("counter", "read_repairs", "Items repaired after a read."),
        MetricSpec("counter", "repairs_dropped", "Read repairs dropped from a full queue."),
        MetricSpec("gauge", "repairs_queued", "Read repairs waiting."),
        MetricSpec(
            "gauge",
            "repair_ratio",
            "Hints, read repairs and anti-entropy repairs per record served, over the last minute.",
        ),
        MetricSpec(
            "gauge",
            "repair_alarm",
            "1 while the repair ratio exceeds 0.001 with at least 10 repairs.",
        ),
        MetricSpec("gauge", "partitions", "Partitions that this node owns."),
        MetricSpec("gauge", "partitions_missing", "Owned partitions still being rebuilt."),
        MetricSpec("counter", "rebuilt_partitions", "Partitions rebuilt from peers."),
        MetricSpec("counter", "rebuilt_records", "Records copied during rebuilds."),
        MetricSpec(
            "counter",
            "anti_entropy_rounds",
            "Anti-entropy rounds that this node started and completed.",
            source="exchanges",
        ),
        MetricSpec(
            "counter",
            "anti_entropy_bytes",
            "Record bytes transferred by anti-entropy.",
            source="exchange_bytes",
        ),
        MetricSpec("counter", "keys_compared", "Keys compared in differing Merkle leaves."),
        MetricSpec("counter", "keys_repaired", "Records pulled or pushed by anti-entropy."),
        MetricSpec(
            "gauge",
            "merkle_trees_pending",
            "Partitions whose Merkle trees have not been built since startup.",
            source="trees_growing",
        ),
        MetricSpec(
            "gauge",
            "in_sync_age_seconds",
            "Longest time since a partition was in sync with all its co-owners. It may grow "
            "beside a constantly written item.",
        ),
        MetricSpec(
            "gauge",
            "unconfirmed_partitions",
            "Partitions in which this node may lack writes that a linked co-owner has.",
            labels=("table",),
        ),
        MetricSpec(
            "gauge",
            "compared_age_seconds",
            "Longest time since a partition was compared with a co-owner, and its differences "
            "repaired.",
            labels=("table",),
        ),
        MetricSpec(
            "gauge",
            "swept_age_seconds",
            "Longest time since a partition's records were read to find damage; the uptime until "
            "the first sweep ends.",
            labels=("table",),
        ),
        MetricSpec("counter", "tombstones_removed", "Tombstones garbage-collected."),
        MetricSpec(
            "gauge",
            "tombstones_waiting",
            "Estimated tombstones old enough for GC that some owner is not known to have.",
        ),
        MetricSpec("counter", "values_expired", "Expired values that this node deleted."),
        MetricSpec(
            "counter",
            "unowned_records_dropped",
            "Records of formerly owned partitions, dropped once a current owner had them.",
        ),
        MetricSpec(
            "gauge",
            "background_share",
            "Fraction of full speed allowed to background work; falls while requests wait "
            "behind its steps. Kinds: `endings` (expiry and tombstone GC), "
            "`due index` (its scan after an upgrade), `passes` (anti-entropy between regions), "
            "`exchange` (within a region), `handoff`, "
            "`registers` and `register sweep` (anti-entropy and sweep of strong tables), "
            "`rebuild`, `snapshot`, `strays` (former-owner handoff), `sweep` (finds damage), "
            "`transfers`.",
            labels=("kind",),
        ),
    ],
    "Backlogs": [
        MetricSpec(
            "gauge",
            "background_lag_seconds",
            "Time for which the oldest unfinished work of a background job has been due.",
            labels=("kind",),
        ),
        MetricSpec(
            "gauge",
            "background_lag_limit_seconds",
            "The lag above which `dynamo doctor` and the alerts report the job.",
            labels=("kind",),
        ),
        MetricSpec(
            "gauge",
            "expiry_lag_seconds",
            "Time for which the oldest expired item, in any kind of table, has waited for this "
            "node to delete it. Deleted strong items that are due for collection count too.",
            source="longest_expiry_lag_seconds",
        ),
    ],
    "Transactional tables": [
        MetricSpec(
            "gauge",
            "change_log_lag_seconds",
            "Time for which the oldest change that its writer left unpublished has waited for this "
            "node to add it to the change log (a DynamoDB stream).",
        ),
        MetricSpec(
            "gauge",
            "backfill_lag_seconds",
            "Longest time since a running backfill last finished a partition, on any node.",
        ),
        MetricSpec(
            "gauge",
            "backfill_partitions_left",
            "Partitions that the running backfills have yet to finish, in the whole cluster.",
        ),
    ],
    "Hinted handoff": [
        MetricSpec("gauge", "hints", "Pending hints, one per owner and item."),
        MetricSpec("gauge", "hints_bytes", "Size of the pending hints."),
        MetricSpec("counter", "hints_kept", "Hints stored for unreachable or slow owners."),
        MetricSpec("counter", "hints_delivered", "Hints that their owners have made durable."),
        MetricSpec("counter", "hints_lost", "Hints found corrupt before delivery."),
        MetricSpec("counter", "hints_refused", "Hints rejected for lack of space."),
    ],
    "Membership": [
        MetricSpec(
            "gauge",
            "build_info",
            "Always 1. `build` is `compiled` or `pure Python`.",
            labels=("node", "version", "build"),
        ),
        MetricSpec("gauge", "ring_change_running", "1 while a membership change is moving data."),
        MetricSpec("counter", "suspicions", "Peers suspected after a probe timeout or lost link."),
        MetricSpec("counter", "refutations", "Suspicions of this node that it refuted."),
        MetricSpec("counter", "probes", "Direct and indirect SWIM probes sent."),
        MetricSpec(
            "gauge",
            "paused_ratio",
            "Share of the last 15 s that the process spent in pauses of 100 ms or more.",
        ),
        MetricSpec("counter", "flaps", "Returns of peers that were held back for flapping."),
        MetricSpec(
            "gauge",
            "member_state",
            "1 for the peer's current state: `alive`, `suspect`, `dead` or `left`.",
            labels=("peer", "state"),
        ),
        MetricSpec(
            "gauge",
            "clock_ahead_seconds",
            "The peer's clock offset at the last gossip, accurate to half a round trip.",
            labels=("peer",),
        ),
        MetricSpec(
            "gauge",
            "clock_error_seconds",
            "How far this host's clock is ahead of the cluster time; 0 while the node uses it.",
        ),
        MetricSpec(
            "gauge",
            "clock_source",
            "1 for the source of the cluster time: `majority`, `holdover`, `disputed`, "
            "`unchecked` or `local`.",
            labels=("source",),
        ),
        MetricSpec(
            "gauge",
            "members_unreachable",
            "Peers that do not respond to this node.",
        ),
        MetricSpec(
            "gauge",
            "members_flapping",
            "Peers that respond but are tried last because they flap.",
        ),
    ],
    "Continuous backup": [
        MetricSpec(
            "gauge",
            "archive_lag_seconds",
            "Age of the latest restorable time that an archiver has reported to this node, for the "
            "location and table that are furthest behind; 0 without continuous backup.",
        ),
        MetricSpec(
            "gauge",
            "archive_tables_left_out",
            "This node's tables that an archiver leaves out unasked, and that no other one takes.",
        ),
        MetricSpec(
            "gauge",
            "archive_trials_failing",
            "Locations whose last trial restore has failed, or whose next one is overdue.",
        ),
        MetricSpec(
            "gauge",
            "archive_kept_bytes",
            "Checkpointed log that is kept for an archiver, up to `limits.archive_bytes_max`.",
        ),
    ],
    "Regions": [
        MetricSpec(
            "gauge",
            "region_lag_seconds",
            "Every write to a local table that the other `region` acknowledged longer ago is on "
            "disk in this node's region. It grows while any node of that region is away, and is "
            "+Inf until a node that has just started learns it.",
            labels=("region",),
        ),
        MetricSpec(
            "gauge",
            "region_unshipped_writes",
            "This node's writes that the other `region` has not confirmed.",
            labels=("region",),
        ),
        MetricSpec(
            "gauge",
            "region_members_reachable",
            "Members of the other `region` that answer this node.",
            labels=("region",),
        ),
    ],
    "Storage": [
        MetricSpec(
            "histogram", "fsync_seconds", "Time to commit one log group.", source="fsync_ms"
        ),
        MetricSpec(
            "histogram", "commit_group_writes", "Writes per log group.", source="commit_group"
        ),
        MetricSpec("gauge", "memory_table_bytes", "Size of the records not yet checkpointed."),
        MetricSpec("gauge", "memory_table_bytes_max", "Memtable size at which puts are rejected."),
        MetricSpec("gauge", "log_bytes", "Size of the log that a restart would replay."),
        MetricSpec("gauge", "log_segments", "Log segments in use."),
        MetricSpec("gauge", "checkpoint_running", "1 during a checkpoint."),
        MetricSpec("counter", "checkpoints", "Checkpoints completed."),
        MetricSpec("counter", "checkpoint_seconds", "Time spent in checkpoints."),
        MetricSpec("gauge", "disk_free_bytes", "Free space on the data file system."),
        MetricSpec(
            "gauge",
            "writes_blocked",
            "1 while puts are rejected because the memtable or disk is full.",
            source="refusing",
        ),
        MetricSpec("counter", "cold_reads", "Messages parked until their records were cached."),
        MetricSpec("counter", "corrupt_records", "Corrupt records found on this node's disk."),
        MetricSpec("gauge", "damaged_keys", "Corrupt records not yet repaired."),
        MetricSpec("gauge", "quarantined_stores", "Stores moved aside and not yet recovered."),
        MetricSpec(
            "gauge", "disk_wait_seconds", "Age of the oldest unfinished log write or disk probe."
        ),
        MetricSpec(
            "gauge",
            "disk_probe_seconds",
            "Median time, over 15 s, of a small synced write that is made every second.",
        ),
        MetricSpec("gauge", "disk_probe_failed", "1 while that write fails with an I/O error."),
    ],
    "Connections": [
        MetricSpec("gauge", "clients", "Native protocol client connections."),
        MetricSpec("gauge", "client_queued_bytes", "Unsent bytes for all clients."),
        MetricSpec(
            "gauge",
            "tls_certificate_expiry_timestamp_seconds",
            "Unix time at which the `node` certificate in use, or the first trusted `ca`, expires.",
            labels=("certificate",),
        ),
        MetricSpec(
            "gauge",
            "tls_reload_failed",
            "1 while the certificate files are invalid and the previous ones stay in use.",
        ),
        MetricSpec(
            "gauge",
            "tls_plaintext_connections",
            "Open plaintext connections that were accepted in TLS mode `optional`, on all ports.",
        ),
        MetricSpec("gauge", "link_up", "1 for each connected peer.", labels=("peer",)),
        MetricSpec(
            "gauge",
            "link_loss_ratio",
            "Share of the packets to the peer that were lost in the last 20 s; Linux only.",
            labels=("peer",),
        ),
        MetricSpec("gauge", "link_queued_bytes", "Unsent bytes for the peer.", labels=("peer",)),
        MetricSpec(
            "histogram",
            "link_transit_seconds",
            "One-way transit time of the peer's frames, sampled on one read in four.",
            labels=("peer",),
        ),
        MetricSpec(
            "counter",
            "link_messages",
            "Messages `in` and `out` since the link opened.",
            labels=("peer", "direction"),
        ),
        MetricSpec(
            "counter",
            "link_bytes",
            "Bytes `in` and `out` since the link opened.",
            labels=("peer", "direction"),
        ),
    ],
}
