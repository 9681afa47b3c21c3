"""Bounds of the DynamoDB gateway."""

from bounds.bound import Bound

_SERVER, _OPERATIONS = "dynamo_ddb.http.server", "dynamo_ddb.operations"
_SERVER_TEST = "unit/dynamo_ddb/test_ddb_http_server.py"
_API_TESTS = "unit/dynamo_ddb/api"

DDB: tuple[Bound, ...] = (
    Bound(
        "connections",
        (f"{_SERVER}:CONNECTIONS_MAX",),
        "one that waits for a request is closed, or else the new one",
        "",
        f"{_SERVER_TEST}::test_a_new_connection_displaces_an_idle_one_but_not_a_busy_one",
    ),
    Bound(
        "body and headers of a request",
        (f"{_SERVER}:BODY_BYTES_MAX", f"{_SERVER}:HEAD_BYTES_MAX"),
        "HTTP 413 or 431",
        "",
        f"{_SERVER_TEST}::test_a_bad_request_is_refused_before_it_is_complete",
    ),
    Bound(
        "bodies of all unanswered requests",
        (f"{_SERVER}:BUFFERED_BYTES_MAX",),
        "HTTP 503 for bodies over 16 KiB",
        "",
        f"{_SERVER_TEST}::test_large_bodies_share_a_budget_that_small_ones_bypass",
    ),
    Bound(
        "responses that clients have not taken",
        (f"{_SERVER}:UNSENT_BYTES_MAX",),
        "connections that stalled for 2 s are closed",
        "",
        f"{_SERVER_TEST}::test_a_client_that_does_not_read_loses_a_large_response",
    ),
    Bound(
        "estimated memory of large requests, and of reads of many items",
        ("dynamo_ddb.memory:RESERVED_BYTES_MAX", "dynamo_ddb.memory:SMALL_RESERVED_BYTES_MAX"),
        "they wait in order, small ones separately; ThrottlingException after 20 s",
        "",
        "unit/dynamo_ddb/test_ddb_memory.py::test_reservations_are_granted_in_order_within_the_budget",
    ),
    Bound(
        "JSON elements of a request",
        ("dynamo_ddb.http.messages:JSON_ELEMENTS_MAX",),
        "ValidationException",
        "",
        f"{_API_TESTS}/test_ddb_bad_requests.py::test_a_malformed_body_is_refused",
    ),
    Bound(
        "members of a JSON object; expression attribute names or values",
        ("dynamo_ddb.http.dense_json:MEMBERS_MAX", "dynamo_ddb.http.dense_json:PLACEHOLDERS_MAX"),
        "ValidationException",
        "",
        "unit/dynamo_ddb/test_ddb_dense_json.py::test_too_many_members_are_refused_unread",
    ),
    Bound(
        "items in a page, and in a BatchGetItem response",
        (f"{_OPERATIONS}.pages:PAGE_BYTES_MAX", f"{_OPERATIONS}.batches:RESPONSE_BYTES_MAX"),
        "LastEvaluatedKey; UnprocessedKeys",
        "",
        f"{_API_TESTS}/test_ddb_items.py::test_pages_and_batches_stop_at_their_size_limits",
    ),
    Bound(
        "cached table definitions",
        ("dynamo_ddb.tables.catalog:CACHED_TABLES_MAX",),
        "the oldest is dropped",
        "",
        f"{_API_TESTS}/test_ddb_tables.py::test_listing_pages_and_hides_native_tables",
    ),
    Bound(
        "denials that a gateway has not reported yet",
        ("dynamo_ddb.auth.denials:QUEUED_MAX",),
        "further ones are only counted",
        "",
        "unit/dynamo_ddb/test_ddb_security.py::test_denials_are_bounded_and_wait_for_a_node",
    ),
    Bound(
        "cached signing keys",
        ("dynamo_ddb.auth.authenticator:SIGNERS_MAX",),
        "the oldest is dropped",
        "",
        "unit/dynamo_ddb/test_ddb_security.py"
        "::test_only_an_intact_recent_signature_of_a_valid_key_is_accepted",
    ),
    Bound(
        "unfinished backups, restores, exports and imports; those on one gateway",
        ("dynamo_ddb.jobs.store:OPEN_JOBS_MAX", "dynamo_ddb.jobs.runner:RUNNING_JOBS_MAX"),
        "LimitExceededException; they wait for any gateway",
        "",
        "unit/dynamo_ddb/backups/test_ddb_jobs.py"
        "::test_jobs_are_bounded_and_a_stopping_gateway_hands_them_over",
    ),
)
DDB_OTHER_LIMITS = {
    "dynamo_ddb.backups.library:CACHED_MANIFESTS_MAX": "backups that a listing need not read again",
    "dynamo_ddb.jobs.runner:SETBACKS_MAX": "attempts at a job",
    "dynamo_ddb.migration.buckets:OBJECTS_MAX": "objects of an import",
    "dynamo_ddb.migration.formats:ROW_CHARS_MAX": "one item in CSV",
    "dynamo_ddb.migration.ion_text:SYMBOLS_MAX": "the symbol tables of an Ion file",
    "dynamo_ddb.migration.ion_reader:TOKEN_BYTES_MAX": "one value in binary Ion",
    "dynamo_ddb.migration.ion_reader:RECORD_BYTES_MAX": "one item in Ion",
    "dynamo_ddb.auth.stream_readers:READERS_MAX": "keys that may read a deleted table's stream",
    f"{_OPERATIONS}.batches:GETS_MAX": "keys of a BatchGetItem",
    f"{_OPERATIONS}.batches:WRITES_MAX": "requests of a BatchWriteItem",
    f"{_OPERATIONS}.transactions:TRANSACTION_BYTES_MAX": "items of a DynamoDB transaction",
    "dynamo.transactions.dynamodb.limits:GLOBAL_INDEXES_MAX": "global indexes of a DynamoDB table",
    "dynamo.transactions.dynamodb.limits:LOCAL_INDEXES_MAX": "local indexes of a DynamoDB table",
    "dynamo.transactions.dynamodb.limits:INDEX_KEY_ATTRIBUTES_MAX": "keys of a global index",
    "dynamo.transactions.dynamodb.limits:KEY_NAME_CHARS_MAX": "the name of a key attribute",
    "dynamo.transactions.dynamodb.limits:PROJECTED_ATTRIBUTES_MAX": "a table's NonKeyAttributes",
    "dynamo.transactions.dynamodb.limits:RECOVERY_DAYS_MAX": "the period of point-in-time recovery",
    "dynamo.transactions.dynamodb.limits:TAGS_MAX": "tags of a DynamoDB table",
    "dynamo_ddb.http.dense_json:_LEVELS_MAX": "nesting of a request",
    "dynamo_ddb.migration.reader:PROBLEMS_MAX": "problems that an import reports",
    "dynamo_ddb.shapes.model:ECHOED_CHARS_MAX": "text of an error message",
    "dynamo_ddb.shapes.model:ENTRIES_MAX": "entries of a list or map parameter",
    "dynamo_ddb.shapes.model:VIOLATIONS_MAX": "violations in an error message",
}
