"""Bounds of batches and large writes."""

from bounds.bound import Bound

_BATCHES_TEST = "unit/dynamo/coordination/test_batches.py"
_CLIENT_BATCHES_TEST = "unit/dynamo_client/_requests/test_table_batches.py"
_PIPELINE = "dynamo_node.api.grpc.pipeline"
_PIPELINE_TEST = "unit/dynamo_node/test_grpc_pipeline.py"

BATCHES: tuple[Bound, ...] = (
    Bound(
        "items per batch message; each counts as an operation in flight",
        ("dynamo.messages.batch:ITEMS_AT_ONCE_MAX",),
        "the client is disconnected; clients split larger batches",
        "",
        f"{_BATCHES_TEST}::test_an_oversized_message_disconnects_the_client",
    ),
    Bound(
        "a value in a batch of strong writes; a key and value in a batch of Paxos messages",
        (
            "dynamo.messages.strong:BATCHED_VALUE_BYTES_MAX",
            "dynamo.strong.outbox:BATCHED_BYTES_MAX",
        ),
        "the write or message is sent by itself",
        "",
        "unit/dynamo/strong/test_paxos_batches.py::test_large_values_travel_alone",
    ),
    Bound(
        "values in one batch response",
        ("dynamo.messages.batch:ANSWERS_BYTES_MAX",),
        "items that do not fit fail and can be read singly",
        "",
        f"{_BATCHES_TEST}::test_items_over_the_response_limit_fail",
    ),
    Bound(
        "items and bytes per batch",
        ("dynamo.messages.batch:BATCH_ITEMS_MAX", "dynamo.messages.batch:BATCH_BYTES_MAX"),
        "the batch is rejected before sending; in a read, items beyond the byte limit must be "
        "read singly",
        "",
        f"{_CLIENT_BATCHES_TEST}::test_invalid_batch_writes_nothing",
    ),
    Bound(
        "batch items in flight per client, and for all gRPC callers of a node",
        (
            "dynamo_client._requests.batch.sub_batch:IN_FLIGHT_ITEMS_MAX",
            "dynamo_node.api.batches:IN_FLIGHT_MAX",
        ),
        "batches queue in order until their deadline",
        "",
        f"{_CLIENT_BATCHES_TEST}::test_batch_that_times_out_in_the_queue_writes_nothing",
    ),
    Bound(
        "unanswered requests of a pipelined gRPC stream",
        (
            f"{_PIPELINE}.stream:REQUESTS_MAX",
            f"{_PIPELINE}.stream:OPERATIONS_MAX",
            f"{_PIPELINE}.stream:REQUEST_BYTES_MAX",
        ),
        "the node stops reading the stream",
        "",
        f"{_PIPELINE_TEST}::test_read_ahead_is_bounded",
    ),
    Bound(
        "unbatched operations of all pipelined gRPC streams",
        (f"{_PIPELINE}.executor:SINGLES_MAX",),
        "the rest wait until their deadline",
        "",
        f"{_PIPELINE_TEST}::test_unbatched_operations_are_bounded",
    ),
    Bound(
        "pipelined gRPC streams",
        (f"{_PIPELINE}.servicer:STREAMS_MAX",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_PIPELINE_TEST}::test_streams_are_bounded",
    ),
    Bound(
        "a client's single writes of 4 KiB or more in flight",
        ("dynamo_client._requests.coordinated:LARGE_WRITES_BYTES_MAX",),
        "large writes queue until their deadline; other requests proceed",
        "",
        "unit/dynamo_client/_requests/test_overload.py::test_large_writes_wait_without_blocking_reads",
    ),
    Bound(
        "memtable fill up to which large puts start beside small requests",
        ("dynamo.coordination.writes.write_window:SHARED_FILL_MAX",),
        "they wait for the checkpoint, for up to a third of their timeout",
        "",
        "unit/dynamo/coordination/test_write_window.py"
        "::test_a_large_put_waits_for_the_checkpoint_but_a_batch_does_not",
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
        "writes that a batch writer buffers",
        (
            "dynamo_client.batch_writer:BUFFERED_WRITES_MAX",
            "dynamo_client.batch_writer:BUFFERED_BYTES_MAX",
        ),
        "the call waits until they are written",
        "",
        "unit/dynamo_client/api/test_batch_writer.py::test_a_full_buffer_is_sent",
    ),
    Bound(
        "items of a session's batch that are reread concurrently",
        ("dynamo.operations.session_reads:REREADS_MAX",),
        "the rest wait until the deadline",
        "",
        "integration/grpc/test_grpc_sessions.py::test_batch_rereads_are_bounded",
    ),
)
