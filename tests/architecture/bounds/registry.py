"""Every resource that can grow, with its bound and its behaviour there (guarantee P9).

Each constant or field whose name ends in `max`, except durations, must appear in `BOUNDS` or
`OTHER_LIMITS`, as `module:NAME` or `module:Class.field`. After a change, run
`python tools/generate_limits.py`.
"""

from bounds.archive import ARCHIVE, ARCHIVE_OTHER_LIMITS
from bounds.batches import BATCHES
from bounds.bound import Bound
from bounds.connections import CONNECTIONS, LOGS
from bounds.console import CONSOLE
from bounds.ddb import DDB, DDB_OTHER_LIMITS
from bounds.security import SECURITY, SECURITY_OTHER_LIMITS
from bounds.shipping import SHIPPING, SHIPPING_OTHER_LIMITS
from bounds.shop import SHOP, SHOP_OTHER_LIMITS
from bounds.shop_catalog import SHOP_CATALOG, SHOP_CATALOG_OTHER_LIMITS
from bounds.shop_data import SHOP_DATA, SHOP_DATA_OTHER_LIMITS
from bounds.shop_fulfilment import SHOP_FULFILMENT, SHOP_FULFILMENT_OTHER_LIMITS
from bounds.shop_gateway import SHOP_GATEWAY
from bounds.shop_orders import SHOP_ORDERS, SHOP_ORDERS_OTHER_LIMITS
from bounds.shop_pricing import SHOP_PRICING
from bounds.shop_runtime import SHOP_RUNTIME
from bounds.streams import STREAMS
from bounds.transactions import TRANSACTION_OTHER_LIMITS, TRANSACTIONS

_LIMITS, _WIRE = "dynamo.limits:Limits", "dynamo.wire.limits:LinkLimits"
_NODE, _ENGINE = "dynamo.limits:NodeLimits", "dynamo.storage.port:EngineOptions"
_KERNEL_TEST = "unit/dynamo/kernel/test_kernel_bounds.py"
_QUERIES_TEST = "unit/dynamo/coordination/test_queries.py"
_EXCHANGE_TEST = "unit/dynamo/repair/test_anti_entropy_service.py"
_ANSWERS = "dynamo_node.embedded.shared.answers"
_ANSWERS_TEST = "unit/dynamo_node/test_shared_answers.py"
_ENGINE_TEST = "unit/dynamo/storage/test_engine_contract.py"

OPERATIONS: tuple[Bound, ...] = (
    Bound(
        "health probes that wait while a node checks its disk and peers",
        ("dynamo.coordination.fitness:WAITING_MAX",),
        "further probes time out",
        "",
        "unit/dynamo/kernel/test_sick_peers.py::test_concurrent_probes_share_one_check",
    ),
    Bound(
        "reads of an embedded store that bypassed the node and are not yet in its statistics",
        ("dynamo_node.embedded.reader:UNCOUNTED_MAX",),
        "further reads are sent to the node",
        "",
        "integration/embedded/test_embedded_reads.py::test_reads_are_counted",
    ),
    Bound(
        "cached read results in the shared memory of an embedded store",
        (f"{_ANSWERS}:ANSWERS_BYTES_MAX", f"{_ANSWERS}:ANSWER_BYTES_MAX"),
        "the memory is emptied; a larger item is read from the node",
        "",
        f"{_ANSWERS_TEST}::test_a_small_memory_has_the_latest_answer_or_none",
    ),
    Bound(
        "keys that a client has read from that shared memory and not yet reported to the node",
        (f"{_ANSWERS}:UNREPORTED_BYTES_MAX",),
        "they are reported; while the node's socket is full, reads are sent to the node",
        "",
        f"{_ANSWERS_TEST}::test_reads_wait_for_room_in_the_nodes_socket",
    ),
    Bound(
        "client operations in flight at a node",
        (f"{_NODE}.operations_in_flight_max",),
        "Overloaded (not applied), with a retry delay",
        "dynamo_operations_in_flight",
        f"{_KERNEL_TEST}::test_operations_of_all_clients",
    ),
    Bound(
        "operations in flight per connection",
        (f"{_NODE}.operations_per_client_max",),
        "Overloaded for that client only",
        "dynamo_overloaded_total",
        f"{_KERNEL_TEST}::test_operations_of_one_client",
    ),
    Bound(
        "requests forwarded to an owner",
        (f"{_NODE}.forwards_max",),
        "Overloaded",
        "dynamo_forwards_total",
        f"{_KERNEL_TEST}::test_forwards",
    ),
    Bound(
        "acknowledged puts waiting for slow replicas",
        ("dynamo.coordination.writes.put:SETTLING_MAX",),
        "the oldest is no longer tracked; read repair fixes any difference",
        "",
        f"{_KERNEL_TEST}::test_tracked_acknowledged_puts_are_bounded",
    ),
    Bound(
        "cached ballots of strong items",
        ("dynamo.strong.proposers:PREPARED_MAX",),
        "the oldest is evicted; that item's next change takes two round trips",
        "",
        "unit/dynamo/strong/test_proposers.py::test_ballot_cache_is_bounded",
    ),
    Bound(
        "large strong values in Paxos rounds",
        ("dynamo.strong.proposers:LARGE_ROUNDS_BYTES_MAX",),
        "further large items wait their turn, until their requests time out",
        "",
        "unit/dynamo/strong/test_paxos_batches.py::test_small_writes_over_large_values_take_turns",
    ),
    Bound(
        "prepare phases that run ahead of their writes",
        ("dynamo.strong.proposers:PREPARING_MAX",),
        "the hint is ignored; that item's next change takes two round trips",
        "",
        "simulation/regions/test_early_prepare.py"
        "::test_a_prepared_write_takes_one_round_trip_unless_another_intervenes",
    ),
    Bound(
        "Paxos promises in memory for strong items that do not exist",
        ("dynamo.strong.promises:PROMISES_MAX",),
        "the oldest is evicted; missing items without a promise then reject lower ballots",
        "",
        "unit/dynamo/strong/test_promises.py::test_evicted_promise_is_kept",
    ),
    Bound(
        "removals of deleted strong items that wait for their owners",
        ("dynamo.strong.gc.removal:CHECKS_MAX",),
        "the oldest is abandoned, and its items are retried",
        "",
        "unit/dynamo/strong/test_collection.py::test_pending_checks_are_bounded",
    ),
    Bound(
        "expired or deleted items being removed at once, and the removal work saved up from writes",
        ("dynamo.kernel.due_work:STEP_ITEMS_MAX", "dynamo.due.budget:CREDIT_MAX"),
        "the others wait in the due index",
        "dynamo_expiry_lag_seconds",
        "guarantees/permanent_deletes/test_removal_keeps_pace.py::test_a_step_is_bounded",
    ),
    Bound(
        "collected values at a co-owner that wait for an audit, per partition",
        ("dynamo.repair.gc.absences:ABSENCES_MAX",),
        "the others wait for the next audit",
        "",
        "unit/dynamo/repair/test_absences.py"
        "::test_an_audit_confirms_a_bounded_number_of_earlier_absences",
    ),
    Bound(
        "entries of the due index in memory",
        (
            "dynamo.due.index:BUFFERS_BYTES_MAX",
            "dynamo.due.index:PAGE_BYTES_MAX",
            "dynamo.due.queue:MERGED_PAGES_MAX",
        ),
        "the latest are written to the disk",
        "",
        "unit/dynamo/storage/test_due_index.py::test_many_queues_share_the_buffers",
    ),
    Bound(
        "drops, moves and direct writes of internal tables that wait for the catalog",
        ("dynamo.kernel.table_protection:CHECKS_MAX",),
        "the node answers `busy`, and the client retries",
        "",
        "simulation/transactions/test_table_protection.py"
        "::test_a_drop_is_busy_at_the_bound_or_without_the_catalog",
    ),
    Bound(
        "scan pages that wait to skip empty partitions",
        (
            "dynamo.coordination.reads.empty_partitions:PENDING_MAX",
            "dynamo.coordination.reads.empty_partitions:PEERS_MAX",
            "dynamo.coordination.reads.query:EXTENDED_BYTES_MAX",
            "dynamo.messages.query:EMPTY_CHECK_PARTITIONS_MAX",
        ),
        "the page skips fewer partitions, or none",
        "",
        "unit/dynamo/coordination/test_empty_partitions.py"
        "::test_waiting_pages_are_bounded_and_time_out",
    ),
    Bound(
        "corrupt, expired or deleted strong items queued for a round",
        ("dynamo.strong.service:REPAIRS_MAX",),
        "the rest are queued when they are next found",
        "",
        "unit/dynamo/strong/test_corrupt_registers.py::test_pending_repairs_are_bounded",
    ),
    Bound(
        "Paxos prepare requests that a node delays after a crash",
        ("dynamo.strong.promise_delay:DELAYED_MAX",),
        "the rest are answered at once",
        "",
        "unit/dynamo/strong/test_promise_delay.py::"
        "test_prepares_beyond_the_bound_are_answered_at_once",
    ),
    Bound(
        "cached decoded records, and their size",
        (
            "dynamo.coordination.writes.record_cache:CACHED_RECORDS_MAX",
            "dynamo.coordination.writes.record_cache:CACHED_RECORD_BYTES_MAX",
        ),
        "the oldest is evicted; larger records are not cached; a small memtable lowers the count",
        "",
        "unit/dynamo/coordination/test_record_cache.py::test_the_cache_bounds_entry_count_and_size",
    ),
    Bound(
        "items tracked by a session, and their age",
        ("dynamo.records.sessions:SESSION_ITEMS_MAX", "dynamo.records.sessions:SESSION_AGE_S"),
        "the oldest is evicted; untracked items are read at N-W+1",
        "",
        "unit/dynamo_client/api/test_session.py"
        "::test_beyond_the_bound_the_oldest_is_forgotten_and_read_at_a_quorum",
    ),
    Bound(
        "session token size",
        ("dynamo.records.sessions:TOKEN_ITEMS_MAX", "dynamo.records.sessions:TOKEN_BYTES_MAX"),
        "the token holds the newest items; a restored session reads others at N-W+1",
        "",
        "unit/dynamo_client/api/test_session.py::test_a_token_is_bounded_in_bytes_too",
    ),
    Bound(
        "hot keys counted and reported",
        ("dynamo.coordination.hot_keys:COUNTERS_MAX", "dynamo.coordination.hot_keys:SHOWN_MAX"),
        "a new key replaces the least frequent and inherits its count",
        "dynamo_hottest_key_share",
        "unit/dynamo/coordination/test_hot_keys.py::test_the_counters_are_bounded",
    ),
    Bound(
        "keys in the load report's current period, and in each finished one",
        (
            "dynamo.coordination.load_meter:SAMPLED_BYTES_MAX",
            "dynamo.coordination.load_meter:KEPT_BYTES_MAX",
            "dynamo.coordination.load_meter:KEPT_KEYS_MAX",
        ),
        "further keys are not counted; the coldest are forgotten",
        "",
        "unit/dynamo/coordination/test_load_meter.py::test_memory_is_bounded",
    ),
    Bound(
        "sampled reads that wait to be compared with the other owners",
        ("dynamo.coordination.reads.sampler:OPEN_MAX",),
        "the oldest ends with the answers that it has",
        "",
        "simulation/monitoring/test_measured_staleness.py::test_open_samples_are_bounded",
    ),
    Bound(
        "sampled writes that wait for their last owners",
        ("dynamo.coordination.write_visibility:TRACKED_MAX",),
        "the oldest counts as stale at every age",
        "",
        "simulation/monitoring/test_measured_staleness.py::test_tracked_writes_are_bounded",
    ),
    Bound(
        "clients in the load report's current period, and in each finished one",
        (
            "dynamo.coordination.load_meter:CALLERS_MAX",
            "dynamo.coordination.load_meter:KEPT_CALLERS_MAX",
        ),
        "the others are added up by user",
        "",
        "unit/dynamo/coordination/test_load_meter.py::test_memory_is_bounded",
    ),
    Bound(
        "slow requests kept",
        ("dynamo.coordination.load_meter:SLOW_REQUESTS_MAX",),
        "the oldest is dropped",
        "",
        "unit/dynamo/coordination/test_load_meter.py::test_memory_is_bounded",
    ),
    Bound(
        "items for which a node remembers the time of the last `outcome` call",
        ("dynamo.coordination.writes.non_owner:FENCED_KEYS_MAX",),
        "the evicted time applies to all items: only owners coordinate writes older than that",
        "",
        "unit/dynamo/coordination/test_non_owner.py::test_an_evicted_lookup_covers_all_items",
    ),
    Bound(
        "unfinished restores of single tables",
        ("dynamo.membership.reconfiguration.restore_commands:TABLE_RESTORES_MAX",),
        "a further one is rejected until one is finished or aborted",
        "",
        "unit/dynamo/kernel/test_restore_fence.py::test_table_restores_are_bounded",
    ),
    Bound(
        "tables that a client remembers after they are gone",
        ("dynamo_client._cluster.table_history:FORMER_MAX",),
        "the oldest is forgotten, and its handles raise UnknownTable",
        "",
        "unit/dynamo_client/_cluster/test_table_history.py::test_former_tables_are_bounded",
    ),
    Bound(
        "unfinished scans that a DynamoDB gateway remembers",
        ("dynamo_ddb.tables.resume_keys:RESUME_KEYS_MAX",),
        "the oldest is forgotten, and can be resumed across a restore without an error",
        "",
        "unit/dynamo_ddb/test_ddb_resume_keys.py::test_resume_keys_are_bounded",
    ),
    Bound(
        "tables per cluster",
        ("dynamo.model.table_config:TABLES_MAX",),
        "creation is rejected until a table is dropped",
        "",
        "properties/test_schema_properties.py::test_table_count_is_limited",
    ),
    Bound(
        "request deadline",
        ("dynamo.coordination.state:DEADLINE_MS_MAX",),
        "a longer deadline is capped",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_the_timeout_is_capped",
    ),
    Bound(
        "budget for hedged reads",
        ("dynamo.coordination.peers:HEDGE_BURST",),
        "the budget stops growing; when it is empty, slow reads wait",
        "dynamo_hedges_total",
        "unit/dynamo/coordination/test_peers.py::test_the_hedge_budget_is_bounded",
    ),
    Bound(
        "queued read repairs",
        (f"{_NODE}.repairs_queued_max",),
        "new ones are dropped and counted; a later read finds the difference again",
        "dynamo_repairs_queued",
        f"{_KERNEL_TEST}::test_queued_repairs_are_bounded",
    ),
    Bound(
        "running read repairs",
        ("dynamo.coordination.reads.read_repair:RUNNING_MAX",),
        "the rest stay queued",
        "",
        f"{_KERNEL_TEST}::test_running_repairs_are_bounded",
    ),
    Bound(
        "concurrent partition scans of a rebuilding node",
        (
            "dynamo.repair.recovery.rebuild:SCANS_MAX",
            "dynamo.repair.recovery.rebuild:IDLE_SCANS_MAX",
        ),
        "other partitions wait; all wait while the store is full",
        "dynamo_partitions_missing",
        f"{_KERNEL_TEST}::test_scans_of_a_rebuild",
    ),
    Bound(
        "commands whose disk space a node is checking",
        ("dynamo_node.runtime.space_check:CHECKS_MAX",),
        "further ones are answered with `busy`",
        "",
        "integration/membership/test_changes_that_fit.py::test_concurrent_checks_are_bounded",
    ),
    Bound(
        "page of a partition transfer",
        ("dynamo.replica.replica:PAGE_ITEMS_MAX", "dynamo.replica.replica:PAGE_BYTES_MAX"),
        "the page ends with the item that reaches the limit",
        "",
        f"{_KERNEL_TEST}::test_scan_pages_are_bounded",
    ),
    Bound(
        "tombstones that a page of index rows passes, and remembered runs of them",
        ("dynamo.replica.range_reader:SCANS_MAX", "dynamo.model.tombstone_runs:RUNS_MAX"),
        "the page ends early; all runs are forgotten",
        "",
        "unit/dynamo/coordination/test_index_row_pages.py::test_pages_equal_the_live_rows",
    ),
    Bound(
        "a replica's response to a range read",
        (
            "dynamo.replica.range_reader:RANGE_ITEMS_MAX",
            "dynamo.replica.range_reader:RANGE_BYTES_MAX",
            "dynamo.repair.handoff.hint_ranges:HINTS_PER_PAGE_MAX",
        ),
        "the response and its page end early; one record always fits",
        "",
        f"{_QUERIES_TEST}::test_a_replica_response_is_bounded_in_items_and_bytes",
    ),
    Bound(
        "page of a query or scan",
        ("dynamo.coordination.reads.query:PAGE_BYTES_MAX",),
        "the page ends with the item that reaches the limit",
        "",
        f"{_QUERIES_TEST}::test_a_page_has_a_bound_in_bytes",
    ),
    Bound(
        "rejected writes whose replacement a node awaits",
        ("dynamo.repair.copies:AWAITED_MAX",),
        "the oldest counts as missed until the next comparison",
        "dynamo_unconfirmed_partitions",
        "unit/dynamo/repair/test_copies.py::test_awaited_writes_are_bounded",
    ),
    Bound(
        "anti-entropy backlogs that a node fetches within its region",
        (),
        "one at a time; passes with other peers are declined and retried",
        "dynamo_in_sync_age_seconds",
        f"{_EXCHANGE_TEST}::test_stale_owner_fetches_a_backlog_from_one_peer",
    ),
    Bound(
        "requests in flight of a repair pass between regions, and the size of a response",
        ("dynamo.repair.passes.tasks:TASKS_MAX", "dynamo.repair.passes.responder:PAGE_BYTES_MAX"),
        "the other trees and records follow",
        "dynamo_in_sync_age_seconds",
        "unit/dynamo/repair/test_passes.py::test_requests_in_flight_and_pages_are_bounded",
    ),
    Bound(
        "anti-entropy message size",
        (
            "dynamo.messages.floors:NODES_AT_ONCE_MAX",
            "dynamo.messages.anti_entropy:KEYS_AT_ONCE_MAX",
            "dynamo.repair.anti_entropy.trees:ROWS_MAX",
        ),
        "the rest follows in the next message; a larger one is rejected",
        "",
        "unit/dynamo/messages/test_message_shapes.py"
        "::test_invalid_ranges_and_nested_values_are_rejected",
    ),
    Bound(
        "messages parked until their records are in the page cache",
        (
            "dynamo.kernel.cold_reads:PARKED_MAX",
            "dynamo.kernel.cold_reads:PARKED_BYTES_MAX",
            "dynamo.storage.table.prefetch:WALKS_MAX",
        ),
        "the oldest is handled at once, and the node waits for the disk",
        "dynamo_cold_reads_total",
        "unit/dynamo/kernel/test_cold_reads.py::test_the_oldest_message_is_released_at_a_bound",
    ),
    Bound(
        "recently read keys that are assumed to be cached",
        ("dynamo.kernel.cold_reads:WARM_KEYS_MAX",),
        "the older of two generations is forgotten",
        "",
        "unit/dynamo/kernel/test_cold_reads.py::test_warm_keys_are_forgotten",
    ),
    Bound(
        "records cached after a read from the table",
        (
            "dynamo.storage.port:EngineOptions.read_cache_bytes",
            "dynamo.storage.memory.read_cache:CACHED_BYTES_MAX",
        ),
        "the cache is emptied; larger records are not cached",
        "",
        "unit/dynamo/storage/test_read_cache.py::test_the_cache_is_bounded",
    ),
    Bound(
        "Merkle trees saved by a checkpoint",
        ("dynamo.merkle.forest:SAVED_TREES_MAX",),
        "the other partitions are scanned after a restart",
        "dynamo_merkle_trees_pending",
        "unit/dynamo/storage/test_saved_trees.py::test_a_snapshot_is_bounded",
    ),
    Bound(
        "keys that a Merkle tree's sketch can locate",
        ("dynamo.merkle.sketch:UNKNOWNS_MAX", "dynamo.merkle.sketch:KEY_BYTES_MAX"),
        "repair scans the partition's keys",
        "",
        "unit/dynamo/merkle/test_key_sketch.py::test_too_many_or_too_long_keys_have_no_solution",
    ),
    Bound(
        "records transferred per anti-entropy step",
        (
            "dynamo.repair.passes.responder:LOCAL_PAGE_BYTES_MAX",
            "dynamo.repair.anti_entropy.older_releases:READ_BYTES_MAX",
        ),
        "the rest wait for the next request or response",
        "dynamo_anti_entropy_bytes_total",
        f"{_EXCHANGE_TEST}::test_pages_are_bounded_in_keys_and_bytes",
    ),
    Bound(
        "partitions per tombstone GC message",
        (
            "dynamo.messages.anti_entropy:CLAIMS_AT_ONCE_MAX",
            "dynamo.messages.anti_entropy:PLACES_AT_ONCE_MAX",
        ),
        "further partitions go in the next message",
        "dynamo_tombstones_waiting",
        "guarantees/permanent_deletes/test_deletes_and_gc.py::test_gc_messages_are_bounded",
    ),
    Bound(
        "corrupt records queued for repair per sweep slice",
        ("dynamo.repair.anti_entropy.sweep:DAMAGED_AT_ONCE_MAX",),
        "the rest wait for a later slice",
        "dynamo_damaged_keys",
        "guarantees/durability/test_corrupt_record_repair.py::test_concurrent_corruption_repairs_are_bounded",
    ),
    Bound(
        "hints in flight to an owner",
        (
            "dynamo.repair.handoff.delivery:WINDOW_MAX",
            "dynamo.repair.handoff.delivery:WINDOW_BYTES_MAX",
        ),
        "delivery waits for an acknowledgement; one hint always fits",
        "",
        "unit/dynamo/repair/test_hint_delivery.py::test_window_is_bounded_in_count_and_bytes",
    ),
    Bound(
        "page of a copied partition's differences",
        (
            "dynamo.repair.handoff.differences:KEYS_MAX",
            "dynamo.repair.handoff.differences:ROWS_MAX",
        ),
        "the rest goes in the next page",
        "",
        "guarantees/ring_agreement/test_reachable_copies.py"
        "::test_after_a_pending_epoch_only_the_missed_writes_are_copied",
    ),
    Bound(
        "page of a former owner's handoff",
        (
            "dynamo.repair.handoff.former_owner:PAGE_ROWS_MAX",
            "dynamo.repair.handoff.former_owner:PAGE_BYTES_MAX",
        ),
        "the next page starts once these records are deleted; one record always fits",
        "",
        "unit/dynamo/repair/test_former_owner.py::test_page_is_bounded_in_count_and_bytes",
    ),
    Bound(
        "ids of early node starts, kept to distinguish a cluster from its clone",
        ("dynamo.repair.recovery.lineage:ANCESTORS_MAX",),
        "the oldest are kept",
        "",
        "unit/dynamo/repair/test_boot_history.py::test_a_full_history_fits_in_the_handshake",
    ),
    Bound(
        "copied stores that a node remembers",
        ("dynamo.kernel.handshake:COPIES_MAX",),
        "the oldest is forgotten",
        "",
        "integration/membership/test_cluster_copies.py::test_the_oldest_copy_is_forgotten",
    ),
    Bound(
        "starts in a node's boot history",
        ("dynamo.repair.recovery.rollback_detection:BOOT_HISTORY_MAX",),
        "the oldest is evicted",
        "",
        "unit/dynamo/repair/test_boot_history.py::test_a_full_history_fits_in_the_handshake",
    ),
    Bound(
        "former incarnations remembered per peer",
        ("dynamo.repair.recovery.rollback_detection:FORMER_MAX",),
        "the oldest is evicted",
        "",
        "unit/dynamo/repair/test_rollback_detection.py::test_former_incarnations_are_bounded",
    ),
    Bound(
        "indirect probes relayed for peers",
        ("dynamo.membership.swim.detector:RELAYED_PROBES_MAX",),
        "the oldest is dropped; its sender retries",
        "",
        "unit/dynamo/membership/test_detector.py::test_relayed_probes_are_bounded",
    ),
    Bound(
        "member updates per gossip message",
        ("dynamo.membership.swim.gossip:UPDATES_BYTES_MAX",),
        "the rest go in the next message",
        "",
        "unit/dynamo/membership/test_gossip.py::test_message_size_is_bounded",
    ),
)

ITEMS: tuple[Bound, ...] = (
    Bound(
        "key and sort key size",
        (f"{_LIMITS}.key_bytes_max", f"{_LIMITS}.sort_key_bytes_max"),
        "KeyTooLarge",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
    Bound(
        "value size",
        (f"{_LIMITS}.value_bytes_max", "dynamo.model.table_config:TableConfig.value_bytes_max"),
        "ValueTooLarge",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
    Bound(
        "siblings per item",
        (
            f"{_LIMITS}.siblings_max",
            "dynamo.model.table_config:TableConfig.siblings_max",
            "dynamo.limits:MERGEABLE_FACTOR",
        ),
        "TooManySiblings for a put that adds one; merges and deletes are exempt, and retries up to "
        "twice the limit",
        "dynamo_too_many_siblings_total",
        f"{_KERNEL_TEST}::test_siblings",
    ),
    Bound(
        "entries per document, and changes per atomic request",
        ("dynamo.coordination.writes.documents:ENTRIES_MAX", "dynamo.crdt.entries:CHANGES_MAX"),
        "the request is rejected (ValueTooLarge for a new entry); merges and removals are exempt "
        "from the entry limit",
        "",
        "guarantees/exact_siblings/test_crdt_writes.py::test_entry_limit_does_not_block_removals",
    ),
    Bound(
        "record size",
        (f"{_LIMITS}.record_bytes_max",),
        "ValueTooLarge; merges and deletes are exempt",
        "",
        "unit/dynamo/coordination/test_record_builder.py"
        "::test_oversized_record_accepts_only_deletes",
    ),
    Bound(
        "operation ids per record",
        (f"{_LIMITS}.operations_max", "dynamo.records.record:RetryWindow.operations_max"),
        "the oldest are pruned, later on a busy item; their retries have the outcome `unknown`",
        "",
        f"{_KERNEL_TEST}::test_operations_of_a_record",
    ),
    Bound(
        "retried operation ids per record",
        ("dynamo.records.record:RETRIED_MAX",),
        "the oldest are pruned like ordinary ids",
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
        "idempotency key size",
        ("dynamo_node.api.operation_ids:IDEMPOTENCY_KEY_BYTES_MAX",),
        "INVALID_ARGUMENT",
        "",
        "unit/dynamo_node/test_grpc_server.py::test_invalid_request_never_reaches_the_node",
    ),
    Bound(
        "history gaps per writer in a record",
        ("dynamo.coordination.writes.follow_up:GAPS_MAX",),
        "the gaps are closed once all owners agree and no other member has another version",
        "",
        "guarantees/exact_siblings/test_causality.py"
        "::test_context_stays_bounded_across_coordinator_crashes",
    ),
    Bound(
        "concurrent checks before closing history gaps",
        ("dynamo.repair.gc.history_gaps:OPEN_MAX",),
        "other records keep their gaps until a later write",
        "",
        "unit/dynamo/repair/test_history_gaps.py::test_open_checks_are_bounded",
    ),
    Bound(
        "context size",
        ("dynamo.records.codec:CONTEXT_BYTES_MAX",),
        "InvalidContext, before decoding",
        "",
        "unit/dynamo/kernel/test_kernel_input.py::test_an_invalid_put_is_rejected_without_writing",
    ),
)

STORE: tuple[Bound, ...] = (
    Bound(
        "snapshot page size and pending page reads",
        (
            "dynamo.repair.backup.pages:PAGE_ITEMS_MAX",
            "dynamo.repair.backup.pages:PAGE_BYTES_MAX",
            "dynamo.repair.backup.snapshot:READS_MAX",
        ),
        "the rest goes in the next page; a second snapshot client gets Overloaded",
        "",
        "unit/dynamo/repair/test_backup_services.py::test_pages_are_point_in_time_and_bounded",
    ),
    Bound(
        "memtable, including writes waiting for the log",
        (
            f"{_NODE}.memory_table_bytes_max",
            f"{_ENGINE}.memory_bytes_max",
        ),
        "a checkpoint starts at half; acknowledgements are delayed from three quarters; at the "
        "bound writes are rejected and retried until their deadline, and a rebuild waits. On a "
        "full disk, deletes may exceed the bound by an eighth",
        "dynamo_memory_table_bytes",
        f"{_KERNEL_TEST}::test_a_full_store",
    ),
    Bound(
        "group commit size",
        (f"{_ENGINE}.group_bytes_max",),
        "the rest goes in the next group",
        "dynamo_commit_group_writes",
        f"{_ENGINE_TEST}::test_a_group_has_a_bound_and_tokens_keep_their_order",
    ),
    Bound(
        "write-ahead log",
        (f"{_ENGINE}.log_bytes_max", "dynamo.storage.engine:SEGMENTS_MAX"),
        "a checkpoint starts, after which segments are reused",
        "dynamo_log_bytes",
        "unit/dynamo/storage/test_log_bound.py::test_overwrites_do_not_grow_the_log",
    ),
    Bound(
        "stored hints",
        (f"{_NODE}.hints_bytes_max",),
        "the hint is rejected and the coordinator tries the next fallback node; a write that W "
        "nodes accepted still succeeds. Hints that a ring change readdresses or hands over "
        "may exceed the bound",
        "dynamo_hints_bytes",
        "unit/dynamo/repair/test_hints.py::test_size_limit_refuses_hints",
    ),
    Bound(
        "disk space",
        (f"{_NODE}.disk_reserve_bytes", f"{_ENGINE}.disk_reserve_bytes"),
        "below the reserve, puts fail with Overloaded (`disk full`); gets and deletes continue",
        "dynamo_disk_free_bytes",
        "integration/storage/test_faulty_disk.py::test_full_disk_refuses_puts_but_serves_gets_and_deletes",
    ),
    Bound(
        "corrupt keys tracked",
        ("dynamo.ports:DAMAGED_KEYS_MAX",),
        "further keys are not tracked; a read detects them again",
        "dynamo_damaged_keys",
        "unit/dynamo/storage/test_damaged_keys.py::test_damaged_keys_are_bounded",
    ),
)

CLIENT: tuple[Bound, ...] = (
    Bound(
        "consecutive requests of one task that an overloaded client rejects without yielding",
        ("dynamo_client._cluster.calls:EARLY_REJECTIONS_MAX",),
        "further ones fail on the next turn",
        "",
        "unit/dynamo_client/_cluster/test_load_shedding.py"
        "::test_a_caller_that_retries_early_rejections_at_once_cannot_block_the_loop",
    ),
    Bound(
        "requests in flight per client and per node",
        ("dynamo_client._cluster.calls:OPEN_MAX", "dynamo_client._cluster.peer:IN_FLIGHT_MAX"),
        "requests queue in order, or fail with `Overloaded` in an overload",
        "",
        "unit/dynamo_client/_cluster/test_calls.py::test_calls_beyond_the_limit_are_queued",
    ),
    Bound(
        "nodes that a client or coordinator probes, apart from the ejected ones",
        ("dynamo.model.outliers:WATCHED_MAX",),
        "others are probed after their next slow request",
        "",
        "unit/dynamo/model/test_outliers.py::test_watched_nodes_are_bounded",
    ),
    Bound(
        "record size in an import file",
        ("dynamo.toolkit.inputs.source:RECORD_CHARS_MAX",),
        "the import stops at that record",
        "",
        "unit/dynamo_client/cli/test_cli_export.py::test_oversized_line_is_rejected",
    ),
    Bound(
        "elements, columns and XLSX tags of a record in an import file",
        (
            "dynamo.toolkit.inputs.sizes:RECORD_MEMORY_BYTES_MAX",
            "dynamo.toolkit.inputs.sizes:COLUMNS_MAX",
            "dynamo.toolkit.inputs.workbooks:ROW_TAGS_MAX",
            "dynamo.toolkit.inputs.workbooks:STRINGS_BYTES_MAX",
            "dynamo.toolkit.inputs.workbooks:TAGS_PER_BYTE_MAX",
        ),
        "the import stops at that record, before parsing it",
        "",
        "unit/dynamo/test_input_sizes.py::test_a_dense_record_is_refused_before_its_end_is_read",
    ),
    Bound(
        "what a compressed file expands to, and what lies between its records",
        (
            "dynamo.toolkit.inputs.compression:EXPANSION_MAX",
            "dynamo.toolkit.inputs.compression:DIRECTORY_BYTES_MAX",
            "dynamo.toolkit.inputs.parquet_files:PAGE_EXPANSION_MAX",
            "dynamo.toolkit.inputs.sizes:SKIPPED_LINES_MAX",
            "dynamo.toolkit.inputs.sizes:SKIPPED_CHARS_MAX",
        ),
        "the file is refused",
        "",
        "unit/dynamo/test_input_compression.py::test_a_file_that_expands_too_far_is_refused",
    ),
    Bound(
        "warnings about totals rows in one file",
        ("dynamo.toolkit.inputs.totals:WARNINGS_MAX",),
        "further rows are counted",
        "",
        "unit/dynamo/test_input_totals.py::test_subtotals_are_skipped_and_warnings_are_bounded",
    ),
    Bound(
        "retry budget",
        ("dynamo_client._cluster.calls:RETRY_BURST",),
        "the budget stops growing; when it is empty, retries wait until their deadline",
        "",
        "unit/dynamo_client/_cluster/test_attempts.py::test_budget_accumulates_up_to_its_burst",
    ),
    Bound(
        "items tracked for having future timestamps",
        ("dynamo_client._cluster.clock:ITEMS_AHEAD_MAX",),
        "the oldest is evicted",
        "",
        "unit/dynamo_client/_cluster/test_cluster_clock.py::test_tracked_items_are_bounded",
    ),
    Bound(
        "seeds",
        ("dynamo_client._cluster.seeds:SEEDS_MAX",),
        "InvalidRequest",
        "",
        "unit/dynamo_client/_cluster/test_connecting.py::test_invalid_seeds_are_rejected",
    ),
)

BOUNDS: dict[str, tuple[Bound, ...]] = {
    "Operations": OPERATIONS,
    "Items": ITEMS,
    "Storage": STORE,
    "Continuous backup": ARCHIVE,
    "Change streams": STREAMS,
    "Shipping between regions": SHIPPING,
    "Security": SECURITY,
    "DynamoDB gateway": DDB,
    "Connections": CONNECTIONS,
    "Console": CONSOLE,
    "Logs": LOGS,
    "Client": CLIENT,
    "Batches": BATCHES,
    "Transactional tables": TRANSACTIONS,
    "Shop": SHOP,
    "Shop gateway and accounts": SHOP_GATEWAY,
    "Shop pricing and fraud": SHOP_PRICING,
    "Shop events and orders": SHOP_ORDERS,
    "Shop fulfilment and marketplace": SHOP_FULFILMENT,
    "Shop recommendations and analytics": SHOP_DATA,
    "Shop catalog": SHOP_CATALOG,
    "Shop runtime": SHOP_RUNTIME,
}

OTHER_LIMITS: dict[str, str] = {
    **TRANSACTION_OTHER_LIMITS,
    **SHIPPING_OTHER_LIMITS,
    "dynamo.merkle.sketch:PENDING_MAX": "size of a batch of work",
    "dynamo.model.clock_hold:PERIODS_MAX": "length of a field",
    "dynamo.coordination.load_meter:_KEY_BYTES_MAX": "length of a field",
    "dynamo.operations.load.summary:ERROR_MAX": "accuracy of a report",
    "dynamo.operations.load.summary:SHARE_ERROR_MAX": "accuracy of a report",
    "dynamo.operations.load.summary:KEY_SHARES_MAX": "length of a report",
    "dynamo.operations.load.summary:LISTED_MAX": "length of a report",
    "dynamo_node.observability.census:RANKED_MAX": "length of a report",
    "dynamo_node.observability.census:RANKED_IN_ALL_MAX": "length of a report",
    "dynamo_node.observability.load:KEYS_SENT_MAX": "length of a report",
    "dynamo.repair.recovery.rebuild:SCAN_TIMEOUT_MS_MAX": "the longest timeout of a retry",
    "dynamo.wire.frames:_COPIED_BYTES_MAX": "choice of algorithm",
    "dynamo.model.outliers:PASSES_TO_RETURN_MAX": "length of an ejection",
    "dynamo.model.restores:ID_GAP_MAX": "numeric range",
    "dynamo.membership.reconfiguration.restore_commands:TEXT_MAX": "length of a field",
    "dynamo.kernel.occupancy:STEPS_MAX": "work per request",
    "dynamo.strong.proposers:YIELDS_MAX": "length of a wait",
    "dynamo_client.backups.restoring.restorer:PASSES_MAX": "retries",
    "dynamo.model.rewinds:CHANGES_PER_MS_MAX": "an assumed rate",
    "dynamo.model.cursors:NUMBER_MAX": "numeric range",
    "dynamo.membership.former_members:FORMER_MEMBERS_MAX": "names; the oldest is forgotten",
    "dynamo.config:NODES_MAX": "members of the built-in configuration",
    "dynamo.config:PARTITIONS_MAX": "Q, fixed at creation",
    "dynamo.coordination.writes.building.loading:COUNTER_MAX": "numeric range",
    "dynamo.membership.topology:FORMER_REGIONS_MAX": "names of former regions that are kept",
    "dynamo.membership.founding:ROSTERS_MAX": "rosters that a node remembers before it starts",
    "dynamo.membership.reconfiguration.plan:LABEL_CHARS_MAX": "host and zone name length",
    "dynamo.crdt.entries:DEPTH_MAX": "depth of a field path",
    "dynamo.crdt.entries:INTEGER_MAX": "numeric range",
    "dynamo.crdt.entries:NAME_BYTES_MAX": "field name length",
    "dynamo.model.keys:TABLE_ID_MAX": "numeric range",
    "dynamo.messages.validation:OWNER_CHARS_MAX": "member name length",
    "dynamo.ring.hashing:PARTITIONS_MAX": "Q, fixed at creation",
    "dynamo.ring.hashing:TABLE_ID_MAX": "numeric range",
    "dynamo.ring.ring:MEMBERS_MAX": "members of a ring",
    "dynamo.ring.ring:Region.n_max": "the most replicas of any table in a region",
    "dynamo.ring.ring:PLACEMENTS_CACHED_MAX": "cached preference lists; others are sliced again",
    "dynamo_client._cluster.failover:PROBED_MAX": "nodes of a region that are probed at once",
    "dynamo.coordination.reads.region_cursors:SAMPLES_MAX": "samples of other regions' log ends",
    "dynamo.model.placements:REGIONS_MAX": "regions of a cluster",
    "dynamo.model.effective_tables:_INTERNED_MAX": "cached table definitions",
    "dynamo.ring.ring:Ring.n_max": "the largest N of any table",
    "dynamo.records.codec:STAMP_MAX": "numeric range",
    "dynamo.records.operation_token:KEY_BYTES_MAX": "range of a setting",
    "dynamo.records.operation_token:TOKEN_CHARS_MAX": "argument validation",
    "dynamo.storage.table.long_keys:DIRECT_BYTES_MAX": "key layout threshold",
    "dynamo.storage.memory.key_index:_INSERTED_MAX": "choice of a sorting method",
    "dynamo_client.transactions.table:BATCH_KEYS_MAX": "keys in one part of a batch",
    "dynamo.storage.table.page_walk:WALK_BYTES_MAX": "large values prefetched for one read",
    "dynamo.storage.table.repack_budget:SEGMENTS_MAX": "segments that one walk empties at once",
    "dynamo.storage.table.page_walk:WAITS_MAX": "polls before a prefetch gives up",
    "dynamo.messages.hello:Hello.version_max": "protocol version",
    "dynamo.wire.tls.credentials:PEM_BYTES_MAX": "how much of a file is searched for a PEM label",
    "dynamo.wire.tracing.propagation:HEADER_CHARS_MAX": "length of a trace header",
    "dynamo.protocol:PROTOCOL_MAX": "protocol version",
    "dynamo_client.backups.incremental.comparison:CHANGED_KEYS_MAX": "more: the partition is read",
    "dynamo_client.backups.snapshots.manifest:BUFFER_BYTES_MAX": "record size in a snapshot",
    "dynamo.toolkit.process.offload:LOOP_BYTES_MAX": "work on the event loop; more uses a thread",
    "dynamo_client._requests.coalescer:GROUP_ITEMS_MAX": "requests per message; the next begins",
    "dynamo_client._requests.batch.scattered_read:ScatteredRead.bytes_max": "see BATCH_BYTES_MAX",
    "dynamo_client._runtime.dispatcher:EVENTS_MAX": "sockets read per poll",
    "dynamo_client._runtime.dispatcher:READ_BYTES_MAX": "size of one read",
    "dynamo_client._cluster.router:EAGER_MAX": "cluster size for connecting eagerly",
    "dynamo_node.api.grpc.errors:MESSAGE_CHARS_MAX": "error length; truncated",
    "dynamo_node.api.service:ABSENT_MAX": "error length; truncated",
    "dynamo_node.api.grpc.errors:OPERATION_BYTES_MAX": "operation id length; omitted if longer",
    "dynamo_node.observability.metrics:EngineState.memory_table_bytes_max": "reported value",
    "dynamo.storage.port:EngineFigures.memory_bytes_max": "reported value",
    "dynamo.toolkit.inputs.json_files:DEPTH_MAX": "nesting of a JSON value",
    "dynamo.toolkit.inputs.json_files:DOCUMENT_MEMORY_BYTES_MAX": "a whole JSON document",
    "dynamo.toolkit.inputs.dynamodb:MANIFEST_BYTES_MAX": "a manifest of a DynamoDB export",
    "dynamo.toolkit.inputs.dynamodb:DATA_FILES_MAX": "files of a DynamoDB export",
    "dynamo.toolkit.inputs.parquet_folders:FILES_MAX": "files of a Parquet data set",
    "dynamo.toolkit.inputs.source:Source.chars_max": "a lower limit on one file's records",
    "dynamo.toolkit.inputs.source:ROW_CHARS_MAX": "a row of delimited text",
    "dynamo.toolkit.inputs.numbers:CHARS_MAX": "a number or a date in a file",
    "dynamo.toolkit.inputs.numbers:DIGITS_MAX": "a number in a file",
    "dynamo_client.backups.repository.files:FILE_BYTES_MAX": "a file of a backup",
    "dynamo_client.backups.repository.files:FILE_ROWS_MAX": "a file of a backup",
    "dynamo.toolkit.inputs.yaml_files:CHARS_MAX": "a YAML file",
    "dynamo.toolkit.inputs.yaml_files:VALUES_MAX": "a YAML file",
    "dynamo.toolkit.inputs.yaml_files:DEPTH_MAX": "nesting of a YAML file",
    "dynamo.toolkit.inputs.yaml_files:ALIAS_VALUES_MAX": "alias expansion in a YAML file",
    "dynamo_client.transfer.reader:TRACKED_KEYS_MAX": "duplicate detection in an import",
    **ARCHIVE_OTHER_LIMITS,
    **SECURITY_OTHER_LIMITS,
    **DDB_OTHER_LIMITS,
    **SHOP_ORDERS_OTHER_LIMITS,
    "dynamo_shop.gateway.route:Route.body_bytes_max": "an upload route's own body limit",
    "dynamo_shop.services.pricing.updates:UNSAVED_PRODUCTS_MAX": "size of a batch of work",
    **SHOP_OTHER_LIMITS,
    **SHOP_DATA_OTHER_LIMITS,
    **SHOP_FULFILMENT_OTHER_LIMITS,
    "dynamo.repair.passes.puller:Puller.requests_max": "concurrency of a pass; its tasks wait",
    **SHOP_CATALOG_OTHER_LIMITS,
}
"""Names ending in `max` that do not limit a growing resource."""
