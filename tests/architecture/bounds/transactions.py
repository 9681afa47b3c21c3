"""Bounds of transactional tables."""

from bounds.bound import Bound

_PACKAGE = "dynamo.transactions"
_REGISTERS = f"{_PACKAGE}.engine.registers"
_TEST = "unit/dynamo_client/transactions/test_transaction_bounds.py"
_UPKEEP_TEST = "unit/dynamo_client/transactions/test_node_upkeep.py"

TRANSACTIONS: tuple[Bound, ...] = (
    Bound(
        "a node's queues of clients that contend for an item",
        ("dynamo.strong.turns:TICKETS_MAX", "dynamo.strong.turns:CLIENT_TICKETS_MAX"),
        "the client retries with backoff instead",
        "",
        "unit/dynamo/strong/test_turn_queues.py::test_full_queues_refuse",
    ),
    Bound(
        "a node's history of conflicts at incremented items",
        ("dynamo.strong.increment_pauses:CONFLICTED_ITEMS_MAX",),
        "the oldest is forgotten; its next update conflicts once more",
        "",
        "simulation/strong/test_writes_beside_increments.py::test_a_forgotten_conflict_starts_no_pause",
    ),
    Bound(
        "increments that a node holds back for a conditional write",
        ("dynamo.strong.increment_pauses:HELD_INCREMENTS_MAX",),
        "the item's increments proceed, and the write may conflict again",
        "",
        "simulation/strong/test_writes_beside_increments.py::test_too_many_held_increments_end_the_pause",
    ),
    Bound(
        "a client's history of contended items",
        ("dynamo_client._requests.contention.contender:RECENT_ITEMS_MAX",),
        "the oldest is forgotten; its next update may conflict once",
        "",
        "simulation/strong/test_contended_items.py::test_the_oldest_contended_item_is_forgotten",
    ),
    Bound(
        "a client's writes that wait for one item",
        (f"{_REGISTERS}:WAITING_MAX", f"{_REGISTERS}:FOLDED_MAX"),
        "Overloaded (not applied)",
        "",
        f"{_TEST}::test_writes_that_wait_for_one_item",
    ),
    Bound(
        "a client's remembered items and finished transactions",
        (f"{_REGISTERS}:REMEMBERED_BYTES_MAX", f"{_REGISTERS}:FINISHED_MAX"),
        "the oldest are evicted, and read again when needed",
        "",
        f"{_TEST}::test_small_bounds_lose_nothing",
    ),
    Bound(
        "the ballots that let a client read from one replica",
        ("dynamo_client._requests.stale_reads:DECIDED_BYTES_MAX",),
        "the oldest are evicted, and their items are read from a majority",
        "",
        "simulation/transactions/test_batched_reads.py::test_old_ballots_are_evicted",
    ),
    Bound(
        "an item's unpublished changes and commit marks",
        (f"{_REGISTERS}:OUTBOX_MAX", f"{_REGISTERS}:MARKS_MAX"),
        "a write waits for their removal; Overloaded at its deadline",
        "",
        f"{_TEST}::test_full_outbox_throttles_writes",
    ),
    Bound(
        "a client's background tasks, dead index rows and unpublished items",
        (
            f"{_PACKAGE}.engine.background:TASKS_MAX",
            f"{_PACKAGE}.engine.indexes:DEAD_ROWS_MAX",
            f"{_PACKAGE}.engine.change_log:UNPUBLISHED_MAX",
        ),
        "writers slow down first; then the work is left to the nodes' upkeep",
        "",
        f"{_TEST}::test_small_bounds_lose_nothing",
    ),
    Bound(
        "items per transaction; indexes and metadata per table",
        (
            f"{_PACKAGE}.tables:ACTIONS_MAX",
            f"{_PACKAGE}.schema:INDEXES_MAX",
            f"{_PACKAGE}.schema:COMPOSITE_FIELDS_MAX",
            f"{_PACKAGE}.upkeep.lifecycle:METADATA_BYTES_MAX",
        ),
        "InvalidRequest",
        "",
        f"{_TEST}::test_oversized_requests_are_refused",
    ),
    Bound(
        "a node's pending confirmations that its tables are current",
        ("dynamo.membership.epoch_check:CHECKS_MAX",),
        "the oldest fails, and is repeated",
        "",
        "unit/dynamo/membership/test_epoch_confirmation.py::test_the_oldest_confirmation_gives_way",
    ),
    Bound(
        "a node's lists of expired items to delete and changes to publish",
        (f"{_PACKAGE}.upkeep.due_items:AGENDA_BYTES_MAX",),
        "the latest are dropped, and found again in the due index or by a local scan",
        "dynamo_expiry_lag_seconds",
        f"{_UPKEEP_TEST}::test_items_beyond_the_agenda_are_found_later",
    ),
    Bound(
        "notices of catalog changes",
        (f"{_PACKAGE}.upkeep.directory:NOTICES_MAX",),
        "a node that has missed more reads the whole catalog",
        "",
        f"{_UPKEEP_TEST}::test_idle_tables_cost_no_requests",
    ),
    Bound(
        "change logs per table name",
        (f"{_PACKAGE}.upkeep.lifecycle:LOGS_MAX",),
        "the oldest is forgotten",
        "",
        f"{_TEST}::test_oldest_log_is_forgotten",
    ),
)

TRANSACTION_OTHER_LIMITS = {
    f"{_PACKAGE}.engine.receipts:BATCH_MAX": "batch size; further receipts start another",
    f"{_PACKAGE}.upkeep.pacing:STEPS_MAX": "concurrency of a sweep; further steps wait",
    f"{_PACKAGE}.schema:Field.bytes_max": "an index's declared key length",
    f"{_PACKAGE}.storage.layout:KEY_BYTES_MAX": "key length",
    f"{_PACKAGE}.storage.layout:SORT_KEY_BYTES_MAX": "key length",
    f"{_PACKAGE}.engine.selection:SEGMENTS_MAX": "numeric range",
}
