"""The bounds of batches: rows of `bounds.registry`."""

from bounds.bound import Bound

_BATCHES_TEST = "unit/dynamo/coordination/test_batches.py"
_CLIENT_BATCHES_TEST = "unit/dynamo_client/test_table_batches.py"

BATCHES: tuple[Bound, ...] = (
    Bound(
        "items in one message of a batch (in flight each counts as an operation)",
        ("dynamo.messages.batch:ITEMS_AT_ONCE_MAX",),
        "a longer one breaks the protocol; clients send several",
        "",
        f"{_BATCHES_TEST}::test_an_oversized_message_disconnects_the_client",
    ),
    Bound(
        "values in the answer to one message of a batch",
        ("dynamo.messages.batch:ANSWERS_BYTES_MAX",),
        "an item that does not fit is refused; it can be read alone",
        "",
        f"{_BATCHES_TEST}::test_items_over_the_response_limit_fail",
    ),
    Bound(
        "items and bytes of one batch",
        ("dynamo.messages.batch:BATCH_ITEMS_MAX", "dynamo.messages.batch:BATCH_BYTES_MAX"),
        "a larger one is refused, nothing is asked; of a read, what is beyond is to be read alone",
        "",
        f"{_CLIENT_BATCHES_TEST}::test_invalid_batch_writes_nothing",
    ),
    Bound(
        "items of batches that a client, or gRPC's callers together, have coordinators work on",
        (
            "dynamo_client._requests.batch.sub_batch:IN_FLIGHT_ITEMS_MAX",
            "dynamo_node.api.batches:IN_FLIGHT_MAX",
        ),
        "batches wait, first come first served, until their deadline",
        "",
        f"{_CLIENT_BATCHES_TEST}::test_batch_that_times_out_in_the_queue_writes_nothing",
    ),
    Bound(
        "values of 4 KiB or more that a client's single writes have in flight",
        ("dynamo_client._requests.coordinated:LARGE_WRITES_BYTES_MAX",),
        "further large writes wait until their deadline; other requests go on",
        "",
        "unit/dynamo_client/test_overload.py::test_large_writes_wait_without_blocking_reads",
    ),
    Bound(
        "large writes queued at a node that has a third of `link_bytes_max` in flight",
        ("dynamo.coordination.writes.write_window:QUEUED_BYTES_MAX",),
        "the next is rejected as Overloaded and retried until its deadline",
        "dynamo_overloaded_total",
        "unit/dynamo/coordination/test_write_window.py"
        "::test_a_full_queue_rejects_and_a_disconnect_empties_it",
    ),
    Bound(
        "items of a session's batch that are reread concurrently",
        ("dynamo.operations.session_reads:REREADS_MAX",),
        "the others wait, until the call's deadline",
        "",
        "integration/test_grpc_sessions.py::test_batch_rereads_are_bounded",
    ),
)
"""At a node and in a client."""
