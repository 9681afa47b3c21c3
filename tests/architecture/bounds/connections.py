"""The bounds of what a node has to do with the world: connections, and lines of its log;
`bounds.registry` has the others, and says what this is for."""

from bounds.bound import Bound

_LIMITS = "dynamo.limits:Limits"
_WIRE = "dynamo.wire.limits:LinkLimits"
_NODE = "dynamo.limits:NodeLimits"
_GRPC = "dynamo_node.api.grpc.server:GrpcOptions"
_LINK_TEST = "unit/dynamo/wire/test_link.py"
_LINK_BOUNDS_TEST = "unit/dynamo/wire/test_link_bounds.py"
_FRAMES_TEST = "unit/dynamo/wire/test_frames.py"
_GRPC_TEST = "unit/dynamo_node/test_grpc_server.py"
_METRICS_TEST = "unit/dynamo_node/test_metrics.py"

CONNECTIONS: tuple[Bound, ...] = (
    Bound(
        "unsent bytes of a link",
        (f"{_NODE}.link_bytes_max", f"{_WIRE}.outgoing_bytes_max"),
        "it is cut: a slow peer counts as failed, a client reconnects",
        "dynamo_link_queued_bytes",
        f"{_LINK_TEST}::test_peer_that_never_reads_is_disconnected",
    ),
    Bound(
        "messages of one tick on a link",
        ("dynamo.wire.sender:OUTBOX_MAX",),
        "they are written at once, as a frame of their own; so is what is heavy",
        "",
        f"{_LINK_BOUNDS_TEST}::test_weighted_messages_count_against_the_send_limit",
    ),
    Bound(
        "answers to one long frame",
        ("dynamo_node.runtime.node:MESSAGES_AT_ONCE_MAX",),
        "the rest of the frame waits until these are handed to the link, and goes if it was cut",
        "",
        "integration/test_memory_bounds.py::test_clients_that_never_read_are_cut_off",
    ),
    Bound(
        "what all clients together make a node hold",
        (f"{_NODE}.clients_bytes_max", f"{_WIRE}.clients_bytes_max"),
        "the client that holds most is cut off until it is less",
        "dynamo_client_queued_bytes",
        f"{_LINK_BOUNDS_TEST}::test_client_with_the_largest_buffer_is_shed",
    ),
    Bound(
        "connections to the frames port",
        (
            f"{_NODE}.clients_max",
            f"{_WIRE}.connections_max",
            f"{_WIRE}.handshakes_max",
        ),
        "the next client is refused with `too many connections`, and the oldest unfinished "
        "handshake is reset; peers are always admitted. A low open-files limit lowers these",
        "dynamo_clients",
        f"{_LINK_TEST}::test_connection_over_the_limit_is_refused",
    ),
    Bound(
        "addresses that other members report for a member",
        ("dynamo.membership.addresses:REPORTS_MAX",),
        "the oldest is forgotten",
        "",
        "unit/dynamo/membership/test_addresses.py::test_only_the_newest_reports_are_kept",
    ),
    Bound(
        "an unfinished frame",
        (
            f"{_LIMITS}.frame_bytes_max",
            f"{_WIRE}.frame_bytes_max",
            "dynamo.wire.frames:FRAME_BYTES_MAX",
        ),
        "a longer one ends the link with the reason; what is larger is not sent: ValueTooLarge",
        "",
        f"{_FRAMES_TEST}::test_malformed_frame_is_rejected",
    ),
    Bound(
        "elements that a frame may claim",
        ("dynamo.wire.frames:ELEMENTS_MAX",),
        "the frame is refused and the link ends",
        "",
        f"{_FRAMES_TEST}::test_nested_claims_of_huge_arrays_cost_little",
    ),
    Bound(
        "an introduction",
        (
            "dynamo.wire.handshake:HELLO_BYTES_MAX",
            "dynamo.wire.handshake:TEXT_MAX",
            "dynamo.wire.handshake:REASON_MAX",
        ),
        "a longer one is refused; a reason is cut to its size",
        "",
        "unit/dynamo/wire/test_handshake.py::test_refusal_reason_is_truncated",
    ),
    Bound(
        "gRPC calls",
        (
            f"{_GRPC}.calls_max",
            f"{_GRPC}.other_calls_max",
            f"{_GRPC}.calls_per_connection_max",
        ),
        "refused at once: RESOURCE_EXHAUSTED; beyond those of one connection they wait there",
        "",
        f"{_GRPC_TEST}::test_calls_over_the_bound_are_refused_at_once",
    ),
    Bound(
        "gRPC messages",
        (f"{_GRPC}.message_bytes_max",),
        "refused: RESOURCE_EXHAUSTED",
        "",
        f"{_GRPC_TEST}::test_the_largest_record_passes_and_more_is_refused",
    ),
    Bound(
        "gRPC connections",
        (f"{_GRPC}.connections_max",),
        "the next is closed",
        "",
        "unit/dynamo_node/test_grpc_connections.py::test_one_connection_too_many_is_closed",
    ),
    Bound(
        "HTTP connections and requests for metrics",
        (
            "dynamo_node.observability.http:CONNECTIONS_MAX",
            "dynamo_node.observability.http:HEAD_BYTES_MAX",
        ),
        "the oldest connection gives way; a longer head is answered 431",
        "",
        f"{_METRICS_TEST}::test_oldest_connection_is_evicted_at_the_limit",
    ),
    Bound(
        "a line that a node writes to `up`",
        ("dynamo.process.child:LINE_BYTES_MAX",),
        "it is cut into several",
        "",
        "unit/dynamo/process/test_supervisor.py::test_long_output_lines_are_split",
    ),
)
"""At the edges of a node."""

LOGS: tuple[Bound, ...] = (
    Bound(
        "lines of one event in a node's log, in ten seconds",
        ("dynamo_node.observability.logs:REPEATS_MAX",),
        "more are left out; the next line of that event says how many",
        "",
        "unit/dynamo_node/test_node_cli.py::test_repeated_events_are_dropped_and_counted",
    ),
    Bound(
        "lines of one event that clients at one address cause by what they say, in a minute",
        ("dynamo_node.observability.logs:CLIENT_REPEATS_MAX",),
        "the same",
        "",
        "unit/dynamo_node/test_node_cli.py::test_client_errors_are_limited_per_host",
    ),
    Bound(
        "events whose lines are counted",
        ("dynamo_node.observability.logs:KINDS_MAX",),
        "all counts begin anew",
        "",
        "unit/dynamo_node/test_node_cli.py::test_tracked_events_are_bounded",
    ),
)
