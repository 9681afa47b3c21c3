"""Bounds of change streams."""

from bounds.bound import Bound

_KEYS = "dynamo.storage.memory.changed_keys"
_NODE, _ENGINE = "dynamo.limits:NodeLimits", "dynamo.storage.port:EngineOptions"
_KEYS_TEST = "properties/test_changed_key_properties.py"
_LOSSES_TEST = "unit/dynamo/coordination/test_watches_after_losses.py"
_REGISTERS = "dynamo.storage.memory.register_writes"
_VERSIONS_TEST = "unit/dynamo/strong/test_versions.py"
_WATCHES_TEST = "unit/dynamo/coordination/test_watches.py"

STREAMS: tuple[Bound, ...] = (
    Bound(
        "changed keys retained by a node",
        (f"{_NODE}.watch_writes_max", f"{_ENGINE}.watch_writes_max"),
        "the oldest are evicted; CursorTooOld if no owner of a partition reaches back to the "
        "cursor",
        "dynamo_change_stream_lag_writes",
        f"{_KEYS_TEST}::test_oldest_keys_are_evicted",
    ),
    Bound(
        "changed keys that anti-entropy searches for missed writes",
        (f"{_KEYS}:SEARCHED_KEYS_MAX",),
        "older misses are found by a scan",
        "",
        f"{_KEYS_TEST}::test_only_the_newest_keys_are_searched",
    ),
    Bound(
        "changed keys in a checkpoint's last transaction",
        (f"{_KEYS}:KEPT_KEYS_MAX",),
        "older ones are saved in parts, unless the disk is nearly full",
        "",
        f"{_KEYS_TEST}::test_checkpoint_keeps_the_newest_keys",
    ),
    Bound(
        "log groups whose keys are not yet indexed",
        (f"{_KEYS}:FRESH_BYTES_MAX",),
        "all are indexed",
        "",
        f"{_KEYS_TEST}::test_groups_are_indexed_in_batches",
    ),
    Bound(
        "retained versions of strong items, and bytes of changed keys",
        (f"{_NODE}.watch_bytes_max", f"{_ENGINE}.watch_bytes_max"),
        "the oldest are evicted; CursorTooOld for a consumer that still needs them",
        "",
        f"{_VERSIONS_TEST}::test_evicted_history_reports_cursor_too_old",
    ),
    Bound(
        "retained writes of watched tables",
        (f"{_NODE}.watched_tables_bytes_max", f"{_ENGINE}.watched_tables_bytes_max"),
        "the oldest of the tables that exceed an equal share are evicted",
        "",
        "unit/dynamo/storage/test_watched_tables.py::test_each_table_keeps_its_share",
    ),
    Bound(
        "strong versions in a checkpoint's last transaction",
        (f"{_REGISTERS}:KEPT_REGISTERS_BYTES_MAX",),
        "older ones are saved in parts, unless the disk is nearly full",
        "",
        f"{_KEYS_TEST}::test_a_checkpoint_keeps_the_newest_records_of_registers",
    ),
    Bound(
        "results of a strong item's writes, kept for retries",
        ("dynamo.strong.receipts:RECEIPTS_MAX",),
        "the oldest is dropped, and the item then refuses operations that are as old",
        "",
        "unit/dynamo/strong/test_increment_receipts.py::test_receipts_are_bounded",
    ),
    Bound(
        "values that an item keeps for retries of pops",
        ("dynamo.strong.edits:REMOVED_BYTES_MAX",),
        "the oldest is dropped, and a retry of its pop ends with an unknown outcome",
        "",
        "unit/dynamo/strong/test_register_edits.py::test_removed_values_are_bounded",
    ),
    Bound(
        "operation ids that a client keeps for reuse by later strong writes",
        ("dynamo.strong.slots:IDLE_SLOTS_MAX",),
        "further ids are not reused",
        "",
        "unit/dynamo/strong/test_increment_receipts.py::test_idle_slots_are_bounded",
    ),
    Bound(
        "a client's strong writes in flight for one item",
        ("dynamo_client._cluster.write_slots:ITEM_SLOTS_MAX",),
        "further ones wait in the client until their deadline",
        "",
        "unit/dynamo_client/_cluster/test_write_slots.py::test_writes_beyond_the_slots_take_turns",
    ),
    Bound(
        "intermediate versions per Paxos round",
        ("dynamo.strong.register:STEPS_MAX", "dynamo.strong.register:STEPS_BYTES_MAX"),
        "further changes of the item wait for the next round",
        "",
        f"{_VERSIONS_TEST}::test_changes_per_round_are_bounded",
    ),
    Bound(
        "version history in one response",
        ("dynamo.strong.acceptor_store:LINKS_BYTES_MAX",),
        "the response is truncated and the rest is requested",
        "",
        f"{_VERSIONS_TEST}::test_long_history_is_paged",
    ),
    Bound(
        "change stream cursor size",
        ("dynamo.model.cursors:CURSOR_BYTES_MAX",),
        "InvalidRequest, before decoding",
        "",
        "properties/test_change_cursor_properties.py::test_a_forged_cursor_is_refused",
    ),
    Bound(
        "former members that change streams account for",
        ("dynamo.ring.history:FORMER_LOGS_MAX",),
        "the oldest is forgotten; the others still end the stream",
        "",
        f"{_LOSSES_TEST}::test_the_history_keeps_the_latest_former_log_of_each_node",
    ),
    Bound(
        "change streams that await a repair",
        ("dynamo.repair.anti_entropy.service:EXPOSURES_MAX",),
        "the oldest is forgotten, and starts another repair",
        "",
        f"{_LOSSES_TEST}::test_a_forgotten_exposure_starts_another_repair",
    ),
    Bound(
        "watch requests waiting at a coordinator",
        ("dynamo.coordination.reads.watch:WATCHES_MAX",),
        "Overloaded",
        "",
        f"{_WATCHES_TEST}::test_watches_per_coordinator_are_bounded",
    ),
    Bound(
        "long polls waiting at a member",
        ("dynamo.replica.change_reader:WAITING_MAX",),
        "further polls return at once, possibly empty",
        "",
        f"{_WATCHES_TEST}::test_long_polls_per_member_are_bounded",
    ),
    Bound(
        "delivered versions that a stream tracks for deduplication",
        ("dynamo.operations.changes:POSITIONS_MAX",),
        "the oldest is evicted and may be repeated; a strong gRPC stream ends with a cursor",
        "",
        "unit/dynamo_client/streams/test_changes.py::test_oldest_position_is_evicted",
    ),
    Bound(
        "slices of a consumer group",
        ("dynamo_client.streams.group:SLICES_MAX",),
        "a group with more is rejected; surplus consumers stand by",
        "",
        "unit/dynamo_client/streams/test_group.py::test_invalid_group_options_are_rejected",
    ),
)
