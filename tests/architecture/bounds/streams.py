"""What can grow where changes are followed: rows of `bounds.registry`."""

from bounds.bound import Bound

_KEYS = "dynamo.storage.memory.changed_keys"
_KEYS_TEST = "properties/test_changed_key_properties.py"
_REGISTERS = "dynamo.storage.memory.register_writes"
_VERSIONS_TEST = "unit/dynamo/strong/test_versions.py"
_WATCHES_TEST = "unit/dynamo/coordination/test_watches.py"

STREAMS: tuple[Bound, ...] = (
    Bound(
        "keys of the newest writes",
        (f"{_KEYS}:KEYS_MAX", f"{_KEYS}:KEYS_BYTES_MAX"),
        "the oldest are forgotten; who is behind them at all owners of a partition is told that "
        "the cursor is too old",
        "dynamo_changes_left",
        f"{_KEYS_TEST}::test_oldest_keys_are_evicted",
    ),
    Bound(
        "those of them that a checkpoint keeps",
        (f"{_KEYS}:KEPT_KEYS_MAX",),
        "the oldest are left out",
        "",
        f"{_KEYS_TEST}::test_checkpoint_keeps_the_newest_keys",
    ),
    Bound(
        "groups of the log whose keys wait to be taken into that list",
        (f"{_KEYS}:FRESH_MAX", f"{_KEYS}:FRESH_BYTES_MAX"),
        "all of them are taken in",
        "",
        f"{_KEYS_TEST}::test_groups_are_indexed_in_batches",
    ),
    Bound(
        "former versions of strong items",
        (f"{_REGISTERS}:REGISTERS_BYTES_MAX",),
        "the oldest are forgotten; who was not told of them yet is told that the cursor is too old",
        "",
        f"{_VERSIONS_TEST}::test_evicted_history_reports_cursor_too_old",
    ),
    Bound(
        "those of them that a checkpoint keeps",
        (f"{_REGISTERS}:KEPT_REGISTERS_BYTES_MAX",),
        "the oldest are left out",
        "",
        f"{_KEYS_TEST}::test_a_checkpoint_keeps_the_newest_records_of_registers",
    ),
    Bound(
        "versions that go with one round of a strong item, beside the newest",
        ("dynamo.strong.register:STEPS_MAX", "dynamo.strong.register:STEPS_BYTES_MAX"),
        "further changes of the item wait for the next round",
        "",
        f"{_VERSIONS_TEST}::test_changes_per_round_are_bounded",
    ),
    Bound(
        "an owner's answer about former versions",
        ("dynamo.strong.acceptor_store:LINKS_BYTES_MAX",),
        "it ends there, and the rest is asked for; it is always enough to go on",
        "",
        f"{_VERSIONS_TEST}::test_long_history_is_paged",
    ),
    Bound(
        "a cursor behind changes",
        ("dynamo.model.cursors:CURSOR_BYTES_MAX",),
        "it is refused undecoded: InvalidRequest",
        "",
        "properties/test_change_cursor_properties.py::test_a_forged_cursor_is_refused",
    ),
    Bound(
        "clients that wait for changes at a node",
        ("dynamo.coordination.reads.watch:WATCHES_MAX",),
        "the next is refused: Overloaded",
        "",
        f"{_WATCHES_TEST}::test_watches_per_coordinator_are_bounded",
    ),
    Bound(
        "questions for changes that wait at a member",
        ("dynamo.replica.change_reader:WAITING_MAX",),
        "the next is answered at once, also with nothing",
        "",
        f"{_WATCHES_TEST}::test_long_polls_per_member_are_bounded",
    ),
    Bound(
        "versions that a follower has just shown",
        ("dynamo.operations.changes:POSITIONS_MAX",),
        "the oldest is evicted and may be repeated; a strong gRPC stream ends with a cursor",
        "",
        "unit/dynamo_client/test_changes.py::test_oldest_position_is_evicted",
    ),
    Bound(
        "slices of a consumer group",
        ("dynamo_client.streams.group:SLICES_MAX",),
        "a group with more is refused; more consumers than slices stand by",
        "",
        "unit/dynamo_client/test_group.py::test_invalid_group_options_are_rejected",
    ),
)
