"""Everything that can grow, with its bound and what happens there (promise P9).

The registry is complete: a test looks for every constant and field whose name ends in `max` (but
for delays, which end in `ms_max` or `s_max`) and fails for one that is neither here nor among
`OTHER_LIMITS`, which bound no store; another fills each to its bound. docs/reference/limits.md is this table.

A limit is written `module:NAME` or `module:Class.field`, and never imported: this floor is below
all that it names.
"""

from collections.abc import Mapping

from bounds.batches import BATCHES
from bounds.bound import Bound
from bounds.connections import CONNECTIONS, LOGS
from bounds.shop import SHOP, SHOP_OTHER_LIMITS
from bounds.streams import STREAMS

_LIMITS, _WIRE = "dynamo.limits:Limits", "dynamo.wire.limits:LinkLimits"
_NODE, _ENGINE = "dynamo.limits:NodeLimits", "dynamo.storage.port:EngineOptions"
_KERNEL_TEST = "unit/dynamo/kernel/test_kernel_bounds.py"
_QUERIES_TEST = "unit/dynamo/coordination/test_queries.py"
_EXCHANGE_TEST = "unit/dynamo/repair/test_anti_entropy_service.py"
_ENGINE_TEST = "unit/dynamo/storage/test_engine_contract.py"

OPERATIONS: tuple[Bound, ...] = (
    Bound(
        "client operations in flight at a node",
        (f"{_NODE}.operations_in_flight_max",),
        "the next is refused: Overloaded, not applied, with retry-after",
        "dynamo_operations_in_flight",
        f"{_KERNEL_TEST}::test_operations_of_all_clients",
    ),
    Bound(
        "operations in flight of one connection",
        (f"{_NODE}.operations_per_client_max",),
        "the same for this client; others go on",
        "dynamo_overloaded_total",
        f"{_KERNEL_TEST}::test_operations_of_one_client",
    ),
    Bound(
        "requests passed on to an owner",
        (f"{_NODE}.forwards_max",),
        "the next is refused: Overloaded",
        "dynamo_forwards_total",
        f"{_KERNEL_TEST}::test_forwards",
    ),
    Bound(
        "answered puts that wait for slow replicas",
        ("dynamo.coordination.writes.put:SETTLING_MAX",),
        "the oldest is watched no more; a later read finds and repairs a difference",
        "",
        f"{_KERNEL_TEST}::test_tracked_acknowledged_puts_are_bounded",
    ),
    Bound(
        "strong items that a node proposed for last",
        ("dynamo.strong.proposers:PREPARED_MAX",),
        "the oldest is forgotten: its next change takes two round trips",
        "",
        "unit/dynamo/strong/test_proposers.py::test_ballot_cache_is_bounded",
    ),
    Bound(
        "strong items that owners are to accept anew: damaged, or ended",
        ("dynamo.strong.service:REPAIRS_MAX",),
        "the others are when they are met again",
        "",
        "unit/dynamo/strong/test_corrupt_registers.py::test_pending_repairs_are_bounded",
    ),
    Bound(
        "records kept decoded for their next writer",
        (
            "dynamo.coordination.writes.record_cache:CACHED_RECORDS_MAX",
            "dynamo.coordination.writes.record_cache:CACHED_RECORD_BYTES_MAX",
        ),
        "the oldest is forgotten, larger records are not kept: they are decoded again",
        "",
        "unit/dynamo/coordination/test_record_cache.py::test_the_cache_bounds_entry_count_and_size",
    ),
    Bound(
        "items that a client's session remembers, and for how long",
        ("dynamo.records.sessions:SESSION_ITEMS_MAX", "dynamo.records.sessions:SESSION_AGE_S"),
        "the oldest is forgotten, and what is not remembered is read at N-W+1",
        "",
        "unit/dynamo_client/test_session.py"
        "::test_beyond_the_bound_the_oldest_is_forgotten_and_read_at_a_quorum",
    ),
    Bound(
        "a session's token",
        ("dynamo.records.sessions:TOKEN_ITEMS_MAX", "dynamo.records.sessions:TOKEN_BYTES_MAX"),
        "the newest items are in it; others are read at N-W+1 where it is restored",
        "",
        "unit/dynamo_client/test_session.py::test_a_token_is_bounded_in_bytes_too",
    ),
    Bound(
        "keys whose share of a node's operations is counted, and shown",
        ("dynamo.coordination.hot_keys:COUNTERS_MAX", "dynamo.coordination.hot_keys:SHOWN_MAX"),
        "a new one takes the place of the rarest, with its count",
        "dynamo_hottest_key_share",
        "unit/dynamo/coordination/test_hot_keys.py::test_the_counters_are_bounded",
    ),
    Bound(
        "when this node last said that it has nothing of an item",
        ("dynamo.coordination.writes.non_owner:FENCED_KEYS_MAX",),
        "the oldest word is taken to have been about all items: older writes wait for an owner",
        "",
        "unit/dynamo/coordination/test_non_owner.py::test_an_evicted_lookup_covers_all_items",
    ),
    Bound(
        "tables of a cluster",
        ("dynamo.model.schema:TABLES_MAX",),
        "no more are created; dropped ones make room",
        "",
        "properties/test_schema_properties.py::test_table_count_is_limited",
    ),
    Bound(
        "timers of requests",
        ("dynamo.coordination.state:DEADLINE_MS_MAX", "dynamo_node.api.service:DEADLINE_MS_MAX"),
        "a longer deadline is cut to this, so timers are at most so old",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_the_timeout_is_capped",
    ),
    Bound(
        "extra reads saved up for hedging",
        ("dynamo.coordination.peers:HEDGE_BURST",),
        "no more are saved; without any left a slow read waits",
        "dynamo_hedges_total",
        "unit/dynamo/coordination/test_peers.py::test_the_hedge_budget_is_bounded",
    ),
    Bound(
        "read repairs that wait",
        (f"{_NODE}.repairs_queued_max",),
        "new ones are dropped and counted; a later read finds the difference again",
        "dynamo_repairs_queued",
        f"{_KERNEL_TEST}::test_queued_repairs_are_bounded",
    ),
    Bound(
        "read repairs that read",
        ("dynamo.coordination.reads.read_repair:RUNNING_MAX",),
        "the others wait their turn",
        "",
        f"{_KERNEL_TEST}::test_running_repairs_are_bounded",
    ),
    Bound(
        "scans of a rebuilding node",
        ("dynamo.repair.recovery.rebuild:SCANS_MAX",),
        "other partitions wait; while the store is full, all do",
        "dynamo_partitions_missing",
        f"{_KERNEL_TEST}::test_scans_of_a_rebuild",
    ),
    Bound(
        "a page of a scan",
        ("dynamo.replica.replica:PAGE_ITEMS_MAX", "dynamo.replica.replica:PAGE_BYTES_MAX"),
        "the page ends after the item that reaches it; the next follows when asked for",
        "",
        f"{_KERNEL_TEST}::test_scan_pages_are_bounded",
    ),
    Bound(
        "a replica's answer about items in order",
        (
            "dynamo.replica.range_reader:RANGE_ITEMS_MAX",
            "dynamo.replica.range_reader:RANGE_BYTES_MAX",
        ),
        "it ends there, and with it the page; one record always fits",
        "",
        f"{_QUERIES_TEST}::test_a_replica_response_is_bounded_in_items_and_bytes",
    ),
    Bound(
        "a page of a query or scan",
        ("dynamo.coordination.reads.query:PAGE_BYTES_MAX",),
        "it ends after the item that reaches it; the next follows when asked for",
        "",
        f"{_QUERIES_TEST}::test_a_page_has_a_bound_in_bytes",
    ),
    Bound(
        "comparisons with co-owners",
        (),
        "one at a time, begun by either side; others are told `busy` and try again",
        "dynamo_in_sync_age_seconds",
        f"{_EXCHANGE_TEST}::test_responder_serves_one_peer_at_a_time",
    ),
    Bound(
        "a message of a comparison",
        (
            "dynamo.messages.anti_entropy:NODES_AT_ONCE_MAX",
            "dynamo.messages.anti_entropy:KEYS_AT_ONCE_MAX",
            "dynamo.repair.anti_entropy.trees:ROWS_MAX",
        ),
        "the rest follows in the next; a longer one is refused",
        "",
        "unit/dynamo/messages/test_message_shapes.py::test_what_types_alone_do_not_say_is_checked_too",
    ),
    Bound(
        "records that a comparison moves before the other side is heard",
        (
            "dynamo.repair.anti_entropy.merkle_diff:PUSH_BYTES_MAX",
            "dynamo.repair.anti_entropy.responder:READ_BYTES_MAX",
        ),
        "no more are sent until the next question or answer",
        "dynamo_exchange_bytes_total",
        f"{_EXCHANGE_TEST}::test_pages_are_bounded_in_keys_and_bytes",
    ),
    Bound(
        "tombstones that wait for all owners",
        (
            "dynamo.repair.gc.tombstones:CANDIDATES_MAX",
            "dynamo.messages.anti_entropy:CLAIMS_AT_ONCE_MAX",
            "dynamo.messages.anti_entropy:PLACES_AT_ONCE_MAX",
        ),
        "others stay in the store and are found by a later sweep; more partitions go in the next "
        "message",
        "dynamo_tombstones_waiting",
        "guarantees/permanent_deletes/test_deletes_and_gc.py::test_gc_candidates_are_bounded",
    ),
    Bound(
        "damaged records that a slice of the sweep has repaired",
        ("dynamo.repair.gc.tombstones:DAMAGED_AT_ONCE_MAX",),
        "the next slice asks for others; repairs that wait have their own bound",
        "dynamo_damaged_keys",
        "guarantees/durability/test_corrupt_record_repair.py::test_concurrent_corruption_repairs_are_bounded",
    ),
    Bound(
        "hints under way to a returned owner",
        (
            "dynamo.repair.handoff.delivery:WINDOW_MAX",
            "dynamo.repair.handoff.delivery:WINDOW_BYTES_MAX",
        ),
        "the next goes when one of them is acknowledged; one is always under way",
        "",
        "unit/dynamo/repair/test_hint_delivery.py::test_window_is_bounded_in_count_and_bytes",
    ),
    Bound(
        "records that a former owner asks a present one about",
        (
            "dynamo.repair.handoff.former_owner:PAGE_ROWS_MAX",
            "dynamo.repair.handoff.former_owner:PAGE_BYTES_MAX",
        ),
        "the next page comes when these are dropped; one record always fits",
        "",
        "unit/dynamo/repair/test_former_owner.py::test_page_is_bounded_in_count_and_bytes",
    ),
    Bound(
        "starts in a node's boot history",
        ("dynamo.repair.recovery.rollback_detection:BOOT_HISTORY_MAX",),
        "the oldest is dropped",
        "",
        "unit/dynamo/repair/test_boot_history.py::test_a_full_history_fits_in_the_handshake",
    ),
    Bound(
        "former lives of a peer's disk",
        ("dynamo.repair.recovery.rollback_detection:FORMER_MAX",),
        "the oldest is forgotten",
        "",
        "unit/dynamo/repair/test_rollback_detection.py::test_former_incarnations_are_bounded",
    ),
    Bound(
        "questions asked for peers that do not hear another",
        ("dynamo.membership.swim.detector:RELAYED_PROBES_MAX",),
        "the oldest is given up; who asked asks again",
        "",
        "unit/dynamo/membership/test_detector.py::test_relayed_probes_are_bounded",
    ),
    Bound(
        "claims in one message of gossip",
        ("dynamo.membership.swim.gossip:UPDATES_BYTES_MAX",),
        "the others go with the next one",
        "",
        "unit/dynamo/membership/test_gossip.py::test_message_size_is_bounded",
    ),
)
"""In the core."""

ITEMS: tuple[Bound, ...] = (
    Bound(
        "a partition key, a sort key",
        (f"{_LIMITS}.key_bytes_max", f"{_LIMITS}.sort_key_bytes_max"),
        "the request is refused: KeyTooLarge",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
    Bound(
        "a value",
        (f"{_LIMITS}.value_bytes_max", "dynamo.config:TableConfig.value_bytes_max"),
        "the put is refused: ValueTooLarge",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
    Bound(
        "siblings of an item",
        (f"{_LIMITS}.siblings_max", "dynamo.config:TableConfig.siblings_max"),
        "the put that adds one is refused: TooManySiblings; merges and deletes never are",
        "dynamo_too_many_siblings_total",
        f"{_KERNEL_TEST}::test_siblings",
    ),
    Bound(
        "entries of a document, changes of it that are one",
        ("dynamo.coordination.writes.documents:ENTRIES_MAX", "dynamo.crdt.entries:CHANGES_MAX"),
        "the change that adds one is refused: ValueTooLarge; merges and removals never are",
        "",
        "guarantees/exact_siblings/test_crdt_writes.py::test_entry_limit_does_not_block_removals",
    ),
    Bound(
        "a record",
        (f"{_LIMITS}.record_bytes_max",),
        "the put is refused: ValueTooLarge; merges and deletes never are",
        "",
        "unit/dynamo/coordination/test_record_builder.py"
        "::test_oversized_record_accepts_only_deletes",
    ),
    Bound(
        "operation ids that a record remembers",
        (f"{_LIMITS}.operations_max", "dynamo.records.record:RetryWindow.operations_max"),
        "the oldest go and raise the floor; a retry below it is answered `unknown`",
        "",
        f"{_KERNEL_TEST}::test_operations_of_a_record",
    ),
    Bound(
        "operation ids that a record remembers because they were tried more than once",
        ("dynamo.records.record:RETRIED_MAX",),
        "the oldest are remembered like others, and go with them",
        "",
        "unit/dynamo/records/test_retried.py::test_retried_ids_are_bounded",
    ),
    Bound(
        "unconfirmed increments of one counter at one coordinator",
        ("dynamo.coordination.writes.counters:PENDING_MAX",),
        "the oldest are summed; a duplicate of one that is still undetected may count twice",
        "",
        "guarantees/exact_siblings/test_repeated_writes.py::test_pending_increments_are_bounded",
    ),
    Bound(
        "items with unconfirmed increments that a node tracks",
        ("dynamo.coordination.writes.counters:TRACKED_MAX",),
        "the oldest is evicted; its partition's counters are compacted one write later",
        "",
        "guarantees/exact_siblings/test_repeated_writes.py::test_an_evicted_item_stays_unconfirmed",
    ),
    Bound(
        "bytes of an idempotency key",
        ("dynamo_node.api.operation_ids:IDEMPOTENCY_KEY_BYTES_MAX",),
        "the request is refused",
        "",
        "unit/dynamo_node/test_grpc_server.py::test_invalid_request_never_reaches_the_node",
    ),
    Bound(
        "gaps of one writer in a record",
        ("dynamo.coordination.writes.put:GAPS_MAX",),
        "they are closed as soon as all owners agree on the record and no other member keeps more",
        "",
        "guarantees/exact_siblings/test_causality.py"
        "::test_context_stays_bounded_across_coordinator_crashes",
    ),
    Bound(
        "records that other members are asked about before their gaps are closed",
        ("dynamo.repair.gc.history_gaps:OPEN_MAX",),
        "others keep their gaps until a later write",
        "",
        "unit/dynamo/repair/test_history_gaps.py::test_open_checks_are_bounded",
    ),
    Bound(
        "a context",
        ("dynamo.records.codec:CONTEXT_BYTES_MAX",),
        "it is refused unread: InvalidContext",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
)
"""In records."""

STORE: tuple[Bound, ...] = (
    Bound(
        "what a client that takes a snapshot is told at once, and has asked for",
        (
            "dynamo.repair.backup.snapshot:PAGE_ITEMS_MAX",
            "dynamo.repair.backup.snapshot:PAGE_BYTES_MAX",
            "dynamo.repair.backup.snapshot:READS_MAX",
        ),
        "the rest is in the next page; one client at a time, others are refused: Overloaded",
        "",
        "unit/dynamo/repair/test_backup_services.py::test_pages_are_point_in_time_and_bounded",
    ),
    Bound(
        "writes that no checkpoint has covered, and those that wait for the log",
        (
            f"{_NODE}.memory_table_bytes_max",
            f"{_ENGINE}.memory_bytes_max",
        ),
        "a checkpoint is due at half; acknowledgements are delayed from three quarters; at the "
        "bound writes are rejected and retried until their deadline, and a rebuild waits",
        "dynamo_memory_table_bytes",
        f"{_KERNEL_TEST}::test_a_full_store",
    ),
    Bound(
        "one group of the log",
        (f"{_ENGINE}.group_bytes_max",),
        "what waits beyond goes in the next group",
        "dynamo_commit_group_writes",
        f"{_ENGINE_TEST}::test_a_group_has_a_bound_and_tokens_keep_their_order",
    ),
    Bound(
        "the log",
        (f"{_ENGINE}.log_bytes_max", "dynamo.storage.engine:SEGMENTS_MAX"),
        "a checkpoint is due; its segments are used again",
        "dynamo_log_bytes",
        "unit/dynamo/storage/test_log_bound.py::test_overwrites_do_not_grow_the_log",
    ),
    Bound(
        "hints kept for owners that are away",
        (f"{_NODE}.hints_bytes_max",),
        "the next is refused and the coordinator asks the next fallback; a write that W nodes took "
        "is never refused for it, a later read repairs what is missing; when owners change, what "
        "is kept for a former one is kept for each of the N present ones, also beyond the bound",
        "dynamo_hints_bytes",
        "unit/dynamo/repair/test_hints.py::test_size_limit_refuses_hints",
    ),
    Bound(
        "the disk",
        (f"{_NODE}.disk_reserve_bytes", f"{_ENGINE}.disk_reserve_bytes"),
        "below the reserve puts are refused (Overloaded, `disk full`); deletes and gets go on",
        "dynamo_disk_free_bytes",
        "integration/test_faulty_disk.py::test_full_disk_refuses_puts_but_serves_gets_and_deletes",
    ),
    Bound(
        "keys noted as damaged",
        ("dynamo.ports:DAMAGED_KEYS_MAX",),
        "no more are noted; they are found again when they are read",
        "dynamo_damaged_keys",
        "unit/dynamo/storage/test_damaged_keys.py::test_damaged_keys_are_bounded",
    ),
)
"""In the engine."""

CLIENT: tuple[Bound, ...] = (
    Bound(
        "requests in flight of one client",
        ("dynamo_client._cluster.calls:OPEN_MAX", "dynamo_client._cluster.peer:IN_FLIGHT_MAX"),
        "more wait for a slot, first come first served, until their deadline",
        "",
        "unit/dynamo_client/test_calls.py::test_calls_beyond_the_limit_are_queued",
    ),
    Bound(
        "a line of an import",
        ("dynamo.inputs.source:RECORD_CHARS_MAX",),
        "the import stops there; no legal record makes so long a line",
        "",
        "unit/dynamo_client/test_cli_export.py::test_oversized_line_is_rejected",
    ),
    Bound(
        "retries that may be made",
        ("dynamo_client._cluster.calls:RETRY_BURST",),
        "no more are saved up; without any left a failure is told instead of tried again",
        "",
        "unit/dynamo_client/test_attempts.py::test_budget_accumulates_up_to_its_burst",
    ),
    Bound(
        "items whose stamp is ahead of the clock",
        ("dynamo_client._cluster.clock:ITEMS_AHEAD_MAX",),
        "the oldest is forgotten",
        "",
        "unit/dynamo_client/test_cluster_clock.py::test_ballot_cache_is_bounded",
    ),
    Bound(
        "seeds",
        ("dynamo_client._cluster.seeds:SEEDS_MAX",),
        "more are refused: InvalidRequest",
        "",
        "unit/dynamo_client/test_connecting.py::test_invalid_seeds_are_rejected",
    ),
)
"""In a client."""

BOUNDS: dict[str, tuple[Bound, ...]] = {
    "Operations": OPERATIONS,
    "Items": ITEMS,
    "Store": STORE,
    "Changes": STREAMS,
    "Connections": CONNECTIONS,
    "Logs": LOGS,
    "Client": CLIENT,
    "Batches": BATCHES,
    "Shop": SHOP,
}

OTHER_LIMITS: dict[str, str] = {
    "dynamo.model.cursors:NUMBER_MAX": "a number's range",
    "dynamo.config:NODES_MAX": "members of the built-in configuration",
    "dynamo.config:PARTITIONS_MAX": "Q, fixed at creation",
    "dynamo.coordination.writes.record_builder:COUNTER_MAX": "what no dot's counter reaches",
    "dynamo.crdt.entries:DEPTH_MAX": "names in the path of a field",
    "dynamo.crdt.entries:INTEGER_MAX": "a number's range",
    "dynamo.crdt.entries:NAME_BYTES_MAX": "a field's name",
    "dynamo.model.keys:TABLE_ID_MAX": "a number's range",
    "dynamo.messages.validation:OWNER_CHARS_MAX": "a member's name",
    "dynamo.ring.hashing:PARTITIONS_MAX": "Q, fixed at creation",
    "dynamo.ring.hashing:TABLE_ID_MAX": "a number's range",
    "dynamo.ring.ring:MEMBERS_MAX": "members of a ring",
    "dynamo.ring.ring:Ring.n_max": "the largest N of any table",
    "dynamo.records.codec:STAMP_MAX": "a number's range",
    "dynamo.records.operation_token:KEY_BYTES_MAX": "the range of a limit",
    "dynamo.records.operation_token:TOKEN_CHARS_MAX": "one argument, refused unread",
    "dynamo.storage.table.long_keys:DIRECT_BYTES_MAX": "a chunk of a key's layout",
    "dynamo.wire.handshake:Hello.version_max": "a version",
    "dynamo.protocol:PROTOCOL_MAX": "a version",
    "dynamo_client.backups.manifest:BUFFER_BYTES_MAX": "one record of a file that was checked",
    "dynamo_client._cluster.router:EAGER_MAX": "below it all members are linked at once",
    "dynamo_node.api.grpc.errors:MESSAGE_CHARS_MAX": "one text, cut",
    "dynamo_node.api.grpc.errors:OPERATION_BYTES_MAX": "one text, left out",
    "dynamo_node.observability.metrics:EngineState.memory_table_bytes_max": "a figure that is shown",
    "dynamo.storage.port:EngineFigures.memory_bytes_max": "a figure that is shown",
    "dynamo.inputs.json_files:DEPTH_MAX": "nesting of a JSON value",
    "dynamo.inputs.yaml_files:DEPTH_MAX": "nesting of a YAML file",
    "dynamo.inputs.yaml_files:ALIAS_VALUES_MAX": "alias expansion in a YAML file",
    "dynamo_client.backups.transfer.reader:TRACKED_KEYS_MAX": "keys of one import checked for repeats",
    **SHOP_OTHER_LIMITS,
}
"""Names that end in `max` and bound nothing that grows while a node or a client runs."""


def as_markdown(values: Mapping[str, str]) -> str:
    """docs/reference/limits.md. `values`: each limit's default, by its name here."""
    lines = [
        "# Bounds",
        "",
        "Everything that can grow while a node, a client or the shop runs, what bounds it by",
        "default, and what happens there. Made from `architecture/bounds/registry.py`; the tests fill each to its",
        "bound.",
    ]
    for part, bounds in BOUNDS.items():
        lines += ["", f"## {part}", ""]
        lines += ["| what grows | bound | at the bound | metric |", "|---|---|---|---|"]
        for bound in bounds:
            names = ", ".join(f"`{_short(name)}` {values[name]}" for name in bound.limits)
            metric = f"`{bound.metric}`" if bound.metric else ""
            lines.append(f"| {bound.grows} | {names} | {bound.policy} | {metric} |")
    return "\n".join([*lines, ""])


def _short(limit: str) -> str:
    return limit.partition(":")[2]
