"""Bounds of connections and log output."""

from bounds.bound import Bound

_LIMITS = "dynamo.limits:Limits"
_WIRE = "dynamo.wire.limits:LinkLimits"
_NODE = "dynamo.limits:NodeLimits"
_GRPC = "dynamo.wire.rpc.options:GrpcOptions"
_LINK_TEST = "unit/dynamo/wire/test_link.py"
_LINK_BOUNDS_TEST = "unit/dynamo/wire/test_link_bounds.py"
_FRAMES_TEST = "unit/dynamo/wire/test_frames.py"
_GRPC_TEST = "unit/dynamo_node/test_grpc_server.py"
_METRICS_TEST = "unit/dynamo_node/test_metrics.py"

CONNECTIONS: tuple[Bound, ...] = (
    Bound(
        "workers of a node, each with a link to every other member",
        ("dynamo.model.workers:WORKERS_MAX", "dynamo_node.runtime.run:AUTO_WORKERS_MAX"),
        "a larger number is refused; `auto` leaves further cores unused",
        "",
        "unit/dynamo_node/test_worker_settings.py::test_the_number_of_workers_is_bounded",
    ),
    Bound(
        "output of a `dynamo` command that its reader has not taken",
        ("dynamo.toolkit.terminal.output_thread:QUEUED_WRITES_MAX",),
        "the command waits for the reader",
        "",
        "integration/cli/test_slow_readers.py::test_a_full_queue_waits_for_the_reader",
    ),
    Bound(
        "send buffer of a link",
        (f"{_NODE}.link_bytes_max", f"{_WIRE}.outgoing_bytes_max"),
        "the link is closed; a slow peer counts as failed, and a client reconnects",
        "dynamo_link_queued_bytes",
        f"{_LINK_TEST}::test_peer_that_never_reads_is_disconnected",
    ),
    Bound(
        "a client's unread responses, up to three quarters of `link_bytes_max`",
        ("dynamo_node.network.send_budget:LARGE_RESPONSE_BYTES", "dynamo.wire.link:BACKLOG_BYTES"),
        "large reads are rejected as Overloaded and retried until their deadline; a client that "
        "neither reads nor sends is disconnected after `idle_timeout_ms`",
        "dynamo_overloaded_total",
        "integration/coordination/test_large_responses.py::test_every_read_gets_its_value_or_a_refusal",
    ),
    Bound(
        "messages batched per link and loop iteration",
        ("dynamo.wire.sender:OUTBOX_MAX",),
        "the frame is flushed early, as it is for large messages",
        "",
        f"{_LINK_BOUNDS_TEST}::test_weighted_messages_count_against_the_send_limit",
    ),
    Bound(
        "messages of one frame processed at once",
        ("dynamo.messages.events:MESSAGES_AT_ONCE_MAX",),
        "the rest wait until the responses are queued; a client's reads are rejected if its send "
        "buffer is then half full",
        "",
        "integration/coordination/test_memory_bounds.py::test_clients_that_never_read_are_cut_off",
    ),
    Bound(
        "buffers of all clients at a node",
        (f"{_NODE}.clients_bytes_max", f"{_WIRE}.clients_bytes_max"),
        "clients are disconnected, largest buffer first",
        "dynamo_client_queued_bytes",
        f"{_LINK_BOUNDS_TEST}::test_client_with_the_largest_buffer_is_shed",
    ),
    Bound(
        "connections to the native port",
        (
            f"{_NODE}.clients_max",
            f"{_WIRE}.connections_max",
            f"{_WIRE}.handshakes_max",
        ),
        "the next client is refused with `too many connections`, and the oldest unfinished "
        "handshake is reset; peers are always admitted, and so are 16 further connections of the "
        "`dynamo` command, the console and starting nodes. A low open-files limit lowers these",
        "dynamo_clients",
        f"{_LINK_TEST}::test_connection_over_the_limit_is_refused",
    ),
    Bound(
        "addresses that other members report for a member",
        ("dynamo.membership.addresses:REPORTS_MAX",),
        "the oldest is evicted",
        "",
        "unit/dynamo/membership/test_addresses.py::test_only_the_newest_reports_are_kept",
    ),
    Bound(
        "frame size",
        (
            f"{_LIMITS}.frame_bytes_max",
            f"{_WIRE}.frame_bytes_max",
            "dynamo.wire.frames:FRAME_BYTES_MAX",
        ),
        "the receiver closes the link with a reason; a sender raises ValueTooLarge",
        "",
        f"{_FRAMES_TEST}::test_malformed_frame_is_rejected",
    ),
    Bound(
        "elements declared in a frame",
        ("dynamo.wire.frames:ELEMENTS_MAX",),
        "the link is closed",
        "",
        f"{_FRAMES_TEST}::test_nested_claims_of_huge_arrays_cost_little",
    ),
    Bound(
        "handshake size",
        (
            "dynamo.messages.hello:HELLO_BYTES_MAX",
            "dynamo.wire.handshake:TEXT_MAX",
            "dynamo.wire.handshake:REASON_MAX",
        ),
        "the handshake is rejected; a refusal reason is truncated",
        "",
        "unit/dynamo/wire/test_handshake.py::test_refusal_reason_is_truncated",
    ),
    Bound(
        "concurrent gRPC calls",
        (
            f"{_GRPC}.calls_max",
            f"{_GRPC}.other_calls_max",
            f"{_GRPC}.calls_per_connection_max",
        ),
        "RESOURCE_EXHAUSTED; calls above the connection's limit queue in the client",
        "",
        f"{_GRPC_TEST}::test_calls_over_the_bound_are_refused_at_once",
    ),
    Bound(
        "gRPC message size",
        (f"{_GRPC}.message_bytes_max",),
        "RESOURCE_EXHAUSTED",
        "",
        f"{_GRPC_TEST}::test_the_largest_record_passes_and_more_is_refused",
    ),
    Bound(
        "gRPC connections",
        (f"{_GRPC}.connections_max",),
        "new connections are closed",
        "",
        "unit/dynamo_node/test_grpc_connections.py::test_one_connection_too_many_is_closed",
    ),
    Bound(
        "connections to the metrics port, and request size",
        (
            "dynamo_node.api.http.server:CONNECTIONS_MAX",
            "dynamo_node.api.http.server:HEAD_BYTES_MAX",
            "dynamo_node.api.http.routes:BODY_BYTES_MAX",
        ),
        "the oldest connection is closed; HTTP 431 for a larger header, 413 for a body",
        "",
        f"{_METRICS_TEST}::test_oldest_connection_is_evicted_at_the_limit",
    ),
    Bound(
        "output line of a supervised process",
        ("dynamo.toolkit.process.child:LINE_BYTES_MAX",),
        "the line is split",
        "",
        "unit/dynamo/process/test_supervisor.py::test_long_output_lines_are_split",
    ),
)

LOGS: tuple[Bound, ...] = (
    Bound(
        "a node's open trace spans",
        ("dynamo_node.observability.tracing:OPEN_SPANS_MAX",),
        "the oldest ends as unanswered",
        "",
        "integration/monitoring/test_tracing.py::test_open_spans_are_bounded",
    ),
    Bound(
        "log lines per event in 10 s",
        ("dynamo_node.observability.logs:REPEATS_MAX",),
        "the rest are dropped; the event's next line reports their number",
        "",
        "unit/dynamo_node/test_node_cli.py::test_repeated_events_are_dropped_and_counted",
    ),
    Bound(
        "log lines per client error and host in a minute",
        ("dynamo_node.observability.logs:CLIENT_REPEATS_MAX",),
        "the rest are dropped and counted",
        "",
        "unit/dynamo_node/test_node_cli.py::test_client_errors_are_limited_per_host",
    ),
    Bound(
        "events tracked by the log rate limiter",
        ("dynamo_node.observability.logs:KINDS_MAX",),
        "all counts are reset",
        "",
        "unit/dynamo_node/test_node_cli.py::test_tracked_events_are_bounded",
    ),
)
