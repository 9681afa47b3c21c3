"""Bounds of the policy and the audit log."""

from bounds.bound import Bound

_AUDIT = "dynamo.security.audit"
_SERVICE = "dynamo.transactions.service"
_SERVICE_TEST = "unit/dynamo_client/transactions/test_service_bounds.py"
_TESTS = "unit/dynamo/security"
_FLOOD_TEST = (
    f"{_TESTS}/test_audit_log.py::test_a_flood_of_denials_is_summarized_and_displaces_no_action"
)

SECURITY: tuple[Bound, ...] = (
    Bound(
        "transactional requests in progress at a node; one user may have half",
        (f"{_SERVICE}.server:OPEN_REQUESTS_MAX", "dynamo_node.transactions.native:OPEN_BYTES_MAX"),
        "Overloaded (not applied), with a retry delay",
        "",
        f"{_SERVICE_TEST}::test_one_user_cannot_take_all_requests",
    ),
    Bound(
        "the values of a transactional request to a node, and of its reply",
        (
            f"{_SERVICE}.conditions:VALUE_BYTES_MAX",
            f"{_SERVICE}.server:REQUEST_BYTES_MAX",
            f"{_SERVICE}.server:REPLY_BYTES_MAX",
            f"{_SERVICE}.server:OLD_VALUES_MAX",
            f"{_SERVICE}.server:PAGE_ITEMS_MAX",
        ),
        "InvalidRequest; a page ends early",
        "",
        f"{_SERVICE_TEST}::test_sizes_of_requests_and_replies",
    ),
    Bound(
        "a transactional value before compression, and what a node or gateway expands for a read",
        (
            "dynamo.transactions.storage.envelope:UNCOMPRESSED_BYTES_MAX",
            "dynamo.transactions.storage.envelope:SERVED_BYTES_MAX",
        ),
        "ValueTooLarge",
        "",
        "unit/dynamo_client/transactions/test_compressible_values.py"
        "::test_every_kind_of_write_refuses_a_large_compressible_value",
    ),
    Bound(
        "users, roles, grants and access keys",
        ("dynamo.security.replication:POLICY_BYTES_MAX",),
        "InvalidRequest for additions; removals always work",
        "",
        f"{_TESTS}/test_policy_commands.py::test_a_full_policy_refuses_additions_but_not_revocations",
    ),
    Bound(
        "policy changes awaiting confirmation",
        ("dynamo.security.replication:COMMANDS_MAX",),
        "Unavailable (not applied)",
        "",
        f"{_TESTS}/test_policy_replication.py::test_open_commands_are_bounded_and_time_out",
    ),
    Bound(
        "commands per connection whose verdict is audited",
        ("dynamo.security.guard:OPEN_COMMANDS_MAX",),
        "only the request of the oldest is recorded",
        "",
        f"{_TESTS}/test_guard.py::test_commands_awaiting_a_verdict_are_bounded",
    ),
    Bound(
        "entries of each audit log, and per response",
        (f"{_AUDIT}.log:ENTRIES_MAX", f"{_AUDIT}.service:PAGE_ENTRIES_MAX"),
        "the oldest are overwritten; the rest is requested",
        "",
        _FLOOD_TEST,
    ),
    Bound(
        "denials recorded per 10 s",
        (f"{_AUDIT}.service:DENIALS_PER_WINDOW",),
        "one entry counts the rest",
        "dynamo_requests_denied_total",
        _FLOOD_TEST,
    ),
)
SECURITY_OTHER_LIMITS = {
    "dynamo.security.transactional:READERS_MAX": "readers of a dropped table's change log",
    f"{_SERVICE}.server:READERS_BYTES_MAX": "readers of a dropped table's change log",
    f"{_SERVICE}.conditions:COMPARISONS_MAX": "comparisons of one action",
    "dynamo_client.transactions.node_transport:BODY_BYTES_MAX": "size of a transactional request",
    "dynamo_node.api.grpc.transactions.values:DEPTH_MAX": "nesting of a value's Protobuf form",
    "dynamo_node.api.grpc.transactions.values:PATH_NAMES_MAX": "names in a path, over gRPC",
    f"{_AUDIT}.log:DETAIL_CHARS_MAX": "text of an audit entry",
    "dynamo.security.commands:PREFIX_BYTES_MAX": "key prefix of a grant",
    "dynamo.security.commands:RATE_MAX": "numeric range",
}
