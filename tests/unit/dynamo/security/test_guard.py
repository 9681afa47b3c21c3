"""Authentication, key prefixes, revocation, modes and rate limits at one node's guard."""

from dataclasses import replace
from typing import Any

import pytest
from clusters.guarded_cluster import N1, GuardedCluster, login, make_key
from hypothesis import given
from hypothesis import strategies as st

from dynamo.errors import Code, ProtocolViolation
from dynamo.messages.admin.codec import build_request
from dynamo.messages.admin.commands import (
    AddRegion,
    EvictRegion,
    InitRegion,
    NewNode,
    RegionCommand,
    RemoveRegion,
)
from dynamo.messages.batch import BATCH_GET, REPLICA_GETS, BatchGet, ReplicaGets
from dynamo.messages.kv import GET, PUT, REPLICA_GET, Failed, Get, Put, ReplicaGet, ReplicaRefused
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.messages.permissions import (
    READ_ITEM,
    READ_RANGE,
    READ_STORED_KEY,
    WRITE_ITEM,
    Access,
    Need,
)
from dynamo.messages.query import QUERY, Query
from dynamo.messages.registry import SPECS
from dynamo.messages.security import POLICY_COMMAND, WHO_AM_I, PolicyCommand, WhoAmI
from dynamo.messages.stream import WATCH_RESPONSE, WatchResponse
from dynamo.messages.strong import StrongPut
from dynamo.model.keys import item_key, register_key
from dynamo.model.ranges import KeyRange, build_query_range, build_scan_range
from dynamo.model.system_tables import CATALOG, GATEWAY_JOBS
from dynamo.model.types import ItemKey, PartitionId, TableId
from dynamo.security.access_keys import AccessKey
from dynamo.security.authorization import authorize, find_targets
from dynamo.security.guard import OPEN_COMMANDS_MAX, AuthSession
from dynamo.security.policy import Grant
from dynamo.security.principals import Credentials, Principal
from dynamo.security.shortcuts import all_take_shortcuts, find_shortcuts
from dynamo.security.transactional import authorize_needs
from dynamo.testing.cluster.in_memory import CART, SESSION

CONFIG = GuardedCluster().config
keys = st.lists(st.sampled_from([b"\x00", b"\x01", b"\x02", b"\xff"]), max_size=4).map(b"".join)


@pytest.fixture
def cluster() -> GuardedCluster:
    return GuardedCluster()


def stored(key: bytes, table: TableId = CART, sort_key: bytes = b"") -> ItemKey:
    return item_key(PartitionId(3), table, key, sort_key)


def query(span: KeyRange) -> Query:
    return Query(QUERY, 1, 1000, 0, *span, 10, 0)


def may_read(prefix: bytes, permission: Any, message: Any) -> bool:
    principal = Principal("alice", [Grant("role", Access.READ, "cart", prefix)])
    targets = find_targets(permission.scope, message)
    return authorize(principal, permission, message, targets, CONFIG) is None


@given(prefix=keys, key=keys.filter(bool), sort_key=keys, start=keys, reverse=st.booleans())
def test_a_prefix_covers_exactly_the_partition_keys_that_start_with_it(
    prefix: bytes, key: bytes, sort_key: bytes, start: bytes, reverse: bool
) -> None:
    scan = build_query_range(
        PartitionId(3), CART, key, start, None, sort_key, reverse=reverse, sort_key_bytes_max=8
    )
    assert {
        may_read(prefix, READ_ITEM, Get(GET, 1, 0, 0, CART, key, sort_key, 0)),
        may_read(prefix, READ_STORED_KEY, ReplicaGet(0, 1, stored(key, CART, sort_key), None)),
        may_read(prefix, READ_RANGE, query(scan.span)),
    } == {key.startswith(prefix)}


@given(prefix=keys, after=keys, until=keys, key=keys)
def test_no_allowed_range_holds_a_forbidden_key(
    prefix: bytes, after: bytes, until: bytes, key: bytes
) -> None:
    head = stored(b"")[:6]
    span = KeyRange(ItemKey(head + after), ItemKey(head + until))
    if span.holds([stored(key)]) and may_read(prefix, READ_RANGE, query(span)):
        assert key.startswith(prefix)


@given(
    grants=st.lists(st.tuples(st.sampled_from(Access), st.sampled_from(["cart", "*"]), keys)),
    table=st.sampled_from([CART, SESSION]),
    wanted=st.lists(keys, min_size=1, max_size=2),
)
def test_the_hot_path_agrees_with_the_full_check(
    grants: list[tuple[Access, str, bytes]], table: TableId, wanted: list[bytes]
) -> None:
    principal = Principal("alice", [Grant("role", *grant) for grant in grants])
    shortcuts = find_shortcuts(principal, CONFIG.tables)
    for message in (
        Get(GET, 1, 0, 0, table, wanted[0], b"", 0),
        Put(PUT, 1, 0, 0, table, wanted[0], b"", None, b"", b"", 0),
        BatchGet(BATCH_GET, 1, 0, 0, table, tuple((key, b"") for key in wanted), 0),
        ReplicaGet(REPLICA_GET, 1, stored(wanted[0], table), None),
        ReplicaGets(REPLICA_GETS, 1, 0, tuple(stored(key, table) for key in wanted)),
    ):
        permission = SPECS[message.kind].permission
        targets = find_targets(permission.scope, message)
        is_allowed = authorize(principal, permission, message, targets, CONFIG) is None
        assert all_take_shortcuts(shortcuts, [tuple(message)]) == is_allowed


def test_a_scan_needs_the_whole_table() -> None:
    scan = query(build_scan_range(CART, 16).span)
    assert may_read(b"", READ_RANGE, scan)
    assert not may_read(b"\x00", READ_RANGE, scan)


def test_a_range_between_two_granted_prefixes_is_denied(cluster: GuardedCluster) -> None:
    alice = cluster.add_user("alice", ("read", "cart", b"a"), ("read", "cart", b"c"))
    response = cluster.request(alice, query(KeyRange(stored(b"a"), stored(b"c"))))
    assert response.code == Code.PERMISSION_DENIED


def test_one_forbidden_key_refuses_a_whole_message(cluster: GuardedCluster) -> None:
    alice = cluster.add_user("alice", ("read", "cart", b"a"), ("read", "ledger", b""))
    batch = BatchGet(BATCH_GET, 0, 1000, 0, CART, ((b"a", b""), (b"b", b"a")), 0)
    assert cluster.request(alice, batch).code == Code.PERMISSION_DENIED
    hint = ItemKey(b"\xff" * 6 + stored(b"a"))
    for other in (stored(b"b"), stored(b"a", SESSION), register_key(stored(b"a")), hint):
        reads = ReplicaGets(REPLICA_GETS, 0, 0, (stored(b"a"), other))
        assert isinstance(cluster.request(alice, reads), ReplicaRefused)


def test_an_allowed_message_does_not_carry_its_frame(cluster: GuardedCluster) -> None:
    alice = cluster.add_user("alice", ("read", "cart", b""))
    allowed = (REPLICA_GET, 1, stored(b"k"), None)
    frame = [allowed, (REPLICA_GET, 2, stored(b"k", SESSION), None), allowed]
    accepted, refusals = cluster.guards[N1].admit(alice, frame)
    assert accepted == [allowed, allowed]
    assert [refusal[1] for refusal in refusals] == [2]


@pytest.mark.parametrize("raw", [(GET,), (GET, 1, 0, 0, {}, b"k"), (REPLICA_GET, 1, 5.0), (9999,)])
def test_a_malformed_message_is_a_violation(cluster: GuardedCluster, raw: tuple[Any, ...]) -> None:
    with pytest.raises(ProtocolViolation):
        cluster.guards[N1].admit(login("root"), [raw])


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("", "no credentials"),
        (make_key().secret, "no `:`"),
        (f"{make_key().secret}:{make_key().id}", "does not start with a key id"),
        (make_key().reveal()[:-1], "malformed secret (39 characters"),
        (make_key(2).reveal(), "unknown or revoked"),
        (AccessKey(make_key().id, make_key(2).secret).reveal(), "is wrong"),
    ],
)
def test_a_bad_key_names_the_cause_but_no_secret(
    cluster: GuardedCluster, text: str, cause: str
) -> None:
    cluster.add_user("alice", ("read", "cart", b""))
    cluster.run("create key", "alice", make_key().reveal())
    response = cluster.request(AuthSession(Credentials(access_key=text)), WhoAmI(WHO_AM_I, 0))
    assert response.code == Code.UNAUTHENTICATED
    assert cause in response.message
    assert make_key().secret[4:20] not in response.message


def test_a_key_takes_precedence_over_the_certificate(cluster: GuardedCluster) -> None:
    cluster.add_user("alice", ("read", "cart", b"a"))
    cluster.run("create key", "alice", make_key().reveal())
    me = cluster.request(login("root", make_key()), WhoAmI(WHO_AM_I, 0)).result
    assert me["user"] == "alice"
    assert me["grants"] == [{"access": "read", "table": "cart", "prefix": b"a"}]
    assert cluster.read(login("root", make_key(2))) is Code.UNAUTHENTICATED


@pytest.mark.parametrize(
    ("command", "code"),
    [
        (("revoke key", make_key().id), Code.UNAUTHENTICATED),
        (("drop user", "alice"), Code.UNAUTHENTICATED),
        (("drop role", "alice"), Code.PERMISSION_DENIED),
        (("remove role", "alice", "alice"), Code.PERMISSION_DENIED),
        (("revoke", "alice", "read", "cart", b""), Code.PERMISSION_DENIED),
    ],
)
def test_a_revocation_applies_to_an_open_connection_and_its_long_poll(
    cluster: GuardedCluster, command: tuple[Any, ...], code: Code
) -> None:
    cluster.add_user("alice", ("read", "cart", b""))
    cluster.run("create key", "alice", make_key().reveal())
    session, guard = login(key=make_key()), cluster.guards[N1]
    page = WatchResponse(WATCH_RESPONSE, 1, (stored(b"k"),), b"cursor", 0)
    assert cluster.read(session) is None
    assert guard.review(session, page) == page
    cluster.run(*command)
    assert guard.review(session, page).code == code
    assert cluster.read(session) is code


def test_a_long_poll_that_outlasts_its_table_reports_the_drop(cluster: GuardedCluster) -> None:
    key = item_key(PartitionId(0), TableId(9), b"k", b"")
    page = WatchResponse(WATCH_RESPONSE, 1, (key,), b"cursor", 0)
    assert cluster.guards[N1].review(login("root"), page).code == Code.UNKNOWN_TABLE


def test_changes_and_hot_keys_are_filtered_by_prefix(cluster: GuardedCluster) -> None:
    alice, guard = cluster.add_user("alice", ("read", "cart", b"a")), cluster.guards[N1]
    marks = ((1, 1, "n1"), (1, 2, "n1"))
    page = WatchResponse(WATCH_RESPONSE, 1, (stored(b"A"), stored(b"a1")), b"cursor", 0, marks)
    assert guard.review(alice, page) == page._replace(keys=page.keys[1:], marks=marks[1:])
    hot = [{"table": table, "key": key} for table in ("cart", "session") for key in (b"a", b"b")]
    assert guard.redact_status(alice, {"hottest": hot}) == {"hottest": hot[:1]}
    assert guard.redact_status(login("root"), {"hottest": hot}) == {"hottest": hot}


def test_grants_follow_the_name_of_a_table(cluster: GuardedCluster) -> None:
    alice = cluster.add_user("alice", ("admin", "orders", b""))
    early = Get(GET, 0, 1000, 2, TableId(9), b"k", b"", 0)
    assert cluster.request(alice, early).code == Code.WRONG_RING
    assert cluster.read(alice, table=TableId(9)) is Code.UNKNOWN_TABLE
    create = AdminRequest(ADMIN_REQUEST, 0, "create table", 0, ("orders", {}))
    assert cluster.request(alice, create).verdict == "won"
    orders = cluster.cores[N1].config.table("orders")
    assert orders is not None
    assert cluster.read(alice, table=orders.id) is None


def test_permissive_mode_serves_all_but_security_commands() -> None:
    cluster = GuardedCluster(mode="permissive")
    assert cluster.read(login()) is None
    assert cluster.cores[N1].kernel.state.metrics.requests_unauthenticated == 1
    command = PolicyCommand(POLICY_COMMAND, 0, "create role", ("shop",))
    assert cluster.request(login(), command).code == Code.UNAUTHENTICATED
    assert cluster.request(login("root"), command).verdict == "done"


def test_without_authorization_only_table_limits_can_be_set() -> None:
    cluster = GuardedCluster(mode="disabled")
    guard = cluster.guards[N1]
    assert "authorization is disabled" in cluster.command("create role", "shop").text
    activity = [guard.is_active]
    cluster.run("limit table", "cart", 1)
    activity.append(guard.is_active)
    assert [cluster.read(login()), cluster.read(login())] == [None, Code.RATE_LIMITED]
    cluster.run("limit table", "cart", 0)
    assert [*activity, guard.is_active] == [False, True, False]


def test_a_user_limit_spans_connections_and_says_when_to_retry(cluster: GuardedCluster) -> None:
    cluster.add_user("alice", ("read", "*", b""))
    cluster.run("limit user", "alice", 4)
    assert [cluster.read(login("alice")) for _ in range(5)] == [None] * 4 + [Code.RATE_LIMITED]
    assert cluster.read(login("root")) is None
    cluster.run("create role", "unrelated")
    response = cluster.request(login("alice"), Get(GET, 0, 1000, 0, SESSION, b"k", b"", 0))
    assert isinstance(response, Failed)
    assert (response.retry_after_ms, response.unknown) == (250, False)
    cluster.elapse(249)
    assert cluster.read(login("alice")) is Code.RATE_LIMITED
    cluster.elapse(2)
    assert cluster.read(login("alice")) is None
    cluster.elapse(60_000)
    assert [cluster.read(login("alice")) for _ in range(9)].count(None) == 4


def test_a_table_limit_counts_items_and_direct_reads_but_no_denials(
    cluster: GuardedCluster,
) -> None:
    root = login("root")
    cluster.run("limit table", "cart", 10)
    assert {cluster.read(login()) for _ in range(20)} == {Code.UNAUTHENTICATED}
    items = tuple((b"%d" % number, b"") for number in range(30))
    assert len(cluster.request(root, BatchGet(BATCH_GET, 0, 1000, 0, CART, items, 0)).answers) == 30
    direct = cluster.request(root, ReplicaGet(REPLICA_GET, 0, stored(b"k"), None))
    assert "retry in 2100 ms" in direct.cause
    assert cluster.read(root, table=SESSION) is None


@pytest.mark.parametrize(
    "region_command",
    [
        InitRegion("cart"),
        AddRegion("cart", (NewNode("n9", "", "", 1.0, "127.0.0.1", 7409),)),
        RemoveRegion("cart"),
        EvictRegion("cart", True, True),
    ],
)
def test_a_region_command_needs_admin_on_all_tables(region_command: RegionCommand) -> None:
    command = build_request(region_command, 1)
    permission = SPECS[ADMIN_REQUEST].permission
    allowed = [
        authorize(Principal("alice", [Grant("role", *grant, b"")]), permission, command, {}, CONFIG)
        is None
        for grant in ((Access.ADMIN, "cart"), (Access.WRITE, "*"), (Access.ADMIN, "*"))
    ]
    assert (allowed, permission.is_audited) == ([False, False, True], True)


def test_commands_awaiting_a_verdict_are_bounded(cluster: GuardedCluster) -> None:
    root = login("root")
    frame = [(ADMIN_REQUEST, id, "cancel", 0, ()) for id in range(2 * OPEN_COMMANDS_MAX)]
    cluster.guards[N1].admit(root, [*frame])
    assert len(root.commands) == OPEN_COMMANDS_MAX


@pytest.mark.parametrize(
    ("access", "table"),
    [(Access.WRITE, "*"), (Access.ADMIN, "*")]
    + [(Access.ADMIN, prefix + GATEWAY_JOBS) for prefix in ("", "tx:", "tx.")],
)
def test_only_the_clusters_administrators_change_the_gateways_jobs(
    access: Access, table: str
) -> None:
    principal, items = Principal("alice", [Grant("role", access, table, b"")]), f"tx.{GATEWAY_JOBS}"
    names = {CART: items, SESSION: CATALOG}
    tables = tuple(replace(each, name=names.get(each.id, each.name)) for each in CONFIG.tables)
    config, put = (
        replace(CONFIG, tables=tables),
        StrongPut(0, 1, 0, 0, CART, b"k", b"", 0, b"", b""),
    )
    resize = AdminRequest(ADMIN_REQUEST, 1, "alter table", 0, (items, {"n": 1}))
    denials = [
        authorize(principal, WRITE_ITEM, put, find_targets(WRITE_ITEM.scope, put), config),
        authorize(principal, SPECS[ADMIN_REQUEST].permission, resize, {}, config),
        authorize_needs(principal, [Need(Access.WRITE, GATEWAY_JOBS, b"open")], ()),
        authorize_needs(principal, [Need(Access.ADMIN, GATEWAY_JOBS, b"")], ()),
    ]
    if (access, table) == (Access.ADMIN, "*"):
        assert denials == [None] * 4
    else:
        assert all(each and "admin access to all tables" in each.message for each in denials)
    assert authorize_needs(principal, [Need(Access.READ, GATEWAY_JOBS, b"")], ()) is None
