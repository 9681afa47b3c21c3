"""What the nodes refuse during a restore, and how a restore ends."""

from typing import Any

import pytest
from clusters.membership_cluster import CLIENT, N1, N2, N3, MembershipCluster

from dynamo.errors import Code
from dynamo.membership.reconfiguration.restore_commands import TABLE_RESTORES_MAX
from dynamo.messages.batch import REPLICA_GETS, ReplicaGets
from dynamo.messages.events import ClientGone
from dynamo.messages.kv import (
    REPLICA_GET,
    Failed,
    GetResponse,
    PutResponse,
    ReplicaGet,
    ReplicaRefused,
)
from dynamo.messages.membership import CLIENT_EPOCH, ClientEpoch
from dynamo.messages.snapshot import (
    OCCUPANCY_REQUEST,
    RESTORE_ACCESS,
    OccupancyRequest,
    RestoreAccess,
)
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_PUT,
    AcceptorStateRequest,
    StrongPut,
)
from dynamo.model.keys import register_key
from dynamo.model.types import NodeId, TableId
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.in_memory import CART

NODES = (N1, N2, N3)
TABLES = ({"name": "cart"}, {"name": "orders", "conflict_rule": "strong"})


def command(cluster: MembershipCluster, action: str, *fields: object, at: NodeId = N1) -> str:
    response = cluster.admin(at, action, *fields)
    assert response is not None
    return response.verdict


def begin_loading(cluster: MembershipCluster) -> MembershipCluster:
    assert command(cluster, "begin restore", "closing", "sha", 1) == "won"
    assert command(cluster, "load restore", "token", "sha", 1, 1000, TABLES) == "won"
    return cluster


def list_ids(cluster: MembershipCluster) -> dict[str, int]:
    return {table.name: table.id for table in cluster.cores[N1].topology.schema.tables}


def put(cluster: MembershipCluster, node: NodeId, table: str = "cart") -> Any:
    message = cluster.put_message(b"k", b"v")
    return cluster.ask(node, message._replace(table=list_ids(cluster)[table]))


def is_closed(response: Any) -> bool:
    is_retryable = type(response) is Failed and response.code == Code.NOT_SERVING
    return is_retryable and not response.unknown and "being restored" in response.message


def find_occupied(cluster: MembershipCluster) -> set[str]:
    requests = {node: OccupancyRequest(OCCUPANCY_REQUEST, cluster.next_id()) for node in NODES}
    return {cluster.ask(node, request).table for node, request in requests.items()}


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        ("create table", "new", {}),
        ("alter table", "cart", {"r": 1}),
        ("drop table", "cart"),
        ("leave", "n3"),
        ("weight", "n1", 2.0),
    ],
    ids=lambda words: words[0],
)
def test_table_and_member_commands_wait(words: tuple[Any, ...]) -> None:
    cluster = begin_loading(MembershipCluster(founding=4))
    assert command(cluster, *words) == "busy"
    assert command(cluster, "end restore", "token") == "won"
    assert command(cluster, *words) == "won"


@pytest.mark.compiled
@pytest.mark.slow
def test_the_cluster_stays_closed_across_restarts_and_a_lost_disk() -> None:
    cluster = begin_loading(MembershipCluster())
    for node in NODES:
        cluster.stop(node)
        cluster.start(node)
    cluster.lose_disk(N3)
    cluster.pass_ms(5000)
    assert all(is_closed(put(cluster, node)) for node in NODES)
    assert {cluster.cores[node].kernel.status()["state"] for node in NODES} == {"restoring"}
    assert command(cluster, "end restore", "closing") == "refused"
    assert command(cluster, "end restore", "token") == "won"
    assert all(type(put(cluster, node)) is PutResponse for node in NODES)
    assert cluster.cores[N2].kernel.status()["restored_from"] == "sha"


@pytest.mark.compiled
@pytest.mark.slow
def test_a_node_that_missed_the_beginning_gets_no_write_acknowledged() -> None:
    cluster = MembershipCluster()
    cluster.partition_network(N3)
    assert command(cluster, "begin restore", "closing", "sha", 1) == "won"
    request = cluster.put_message(b"k", b"v")
    cluster.feed_message(N3, request)
    cluster.partition_network()
    cluster.pass_ms(2000)
    assert type(cluster.answers[request.id]) is Failed


@pytest.mark.compiled
@pytest.mark.slow
def test_the_end_is_refused_after_another_epoch() -> None:
    """A node may have lost records with its disk."""
    cluster = begin_loading(MembershipCluster())
    epoch = cluster.cores[N1].epoch
    cluster.lose_disk(N3)
    cluster.pass_ms(5000)
    response = cluster.admin(N1, "end restore", "token", epoch=epoch)
    assert response is not None
    assert response.verdict == "busy"
    assert is_closed(put(cluster, N1))


@pytest.mark.compiled
@pytest.mark.slow
def test_earlier_ids_are_void_afterwards() -> None:
    cluster = MembershipCluster()
    cluster.cores[N1].reconfiguration.draw_id_gap = lambda: 1000
    earlier = set(list_ids(cluster).values())
    assert command(begin_loading(cluster), "end restore", "token") == "won"
    assert min(list_ids(cluster).values()) > max(earlier) + 1000
    assert cluster.put(N1, b"k", b"v").code == Code.UNKNOWN_TABLE


@pytest.mark.parametrize("table", [CART, 777], ids=["replaced", "lost"])
def test_a_survivor_with_a_higher_epoch_reads_no_replica_as_empty(table: TableId) -> None:
    cluster = MembershipCluster()
    assert command(begin_loading(cluster), "end restore", "token") == "won"
    epoch, (_, key) = cluster.cores[N1].epoch, cluster.place(b"k", table)
    cluster.feed_message(N1, ClientEpoch(CLIENT_EPOCH, epoch + 50))
    one = ReplicaGet(REPLICA_GET, cluster.next_id(), key, None)
    assert type(cluster.ask(N1, one)) is ReplicaRefused
    assert cluster.ask(N1, ReplicaGets(REPLICA_GETS, cluster.next_id(), 0, (key,))).refused == (0,)
    state = AcceptorStateRequest(
        ACCEPTOR_STATE_REQUEST, cluster.next_id(), key, epoch, NO_BALLOT[:]
    )
    assert type(cluster.ask(N1, state)) is ReplicaRefused


def test_the_first_table_of_a_new_cluster_skips_ids() -> None:
    cluster = MembershipCluster()
    cluster.cores[N1].reconfiguration.draw_id_gap = lambda: 1000
    last = max(list_ids(cluster).values())
    for name in "ab":
        assert command(cluster, "create table", name, {}) == "won"
    assert (list_ids(cluster)["a"], list_ids(cluster)["b"]) == (last + 1001, last + 1002)


def test_an_abort_before_the_loading_keeps_the_data() -> None:
    cluster = MembershipCluster()
    assert find_occupied(cluster) == {""}
    cluster.put_ok(N1, b"k", b"v")
    assert command(cluster, "begin restore", "closing", "sha", 1) == "won"
    assert find_occupied(cluster) == {"cart"}
    assert command(cluster, "end restore", "closing") == "refused"
    assert command(cluster, "abort restore", "closing") == "won"
    assert cluster.read(N2, b"k") == (b"v",)


def test_an_abort_during_the_loading_leaves_new_empty_tables() -> None:
    cluster = MembershipCluster()
    cluster.put_ok(N1, b"k", b"v")
    loading = list_ids(begin_loading(cluster))
    assert find_occupied(cluster) == {""}
    assert command(cluster, "abort restore", "token") == "won"
    assert list(list_ids(cluster)) == ["cart"]
    assert list_ids(cluster)["cart"] > max(loading.values())
    assert type(put(cluster, N2)) is PutResponse


def test_a_tables_restore_closes_it_to_other_connections() -> None:
    cluster = MembershipCluster()
    assert command(cluster, "begin table restore", ("cart",), "token", "sha", 1, False) == "won"
    assert is_closed(put(cluster, N1))
    assert is_closed(cluster.get(N1, b"k"))
    assert command(cluster, "drop table", "cart") == "busy"
    assert type(put(cluster, N1, "session")) is PutResponse
    assert cluster.cores[N1].kernel.status()["state"] == "serving"
    cluster.feed_message(N1, RestoreAccess(RESTORE_ACCESS, "token"))
    assert command(cluster, "alter table", "session", {"r": 1}) == "won"
    assert type(put(cluster, N1)) is PutResponse
    cluster.feed(N1, ClientGone(CLIENT))
    assert is_closed(put(cluster, N1))
    assert command(cluster, "end table restore", ("cart",), "token") == "won"
    assert type(cluster.ask(N2, cluster.get_message(b"k")._replace(table=CART))) is GetResponse


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("table", ["cart", "ledger"])
def test_nothing_expires_in_a_half_restored_table(table: str) -> None:
    cluster = MembershipCluster(exchange_interval_ms=500)
    id = TableId(list_ids(cluster)[table])
    request: Any = cluster.put_message(b"k", b"v")._replace(ttl_ms=1000)
    _, key = cluster.place(b"k", id)
    if table == "ledger":
        fields = (id, b"k", b"", ANY_VERSION, b"v", request.operation, False, 1000)
        request, key = StrongPut(STRONG_PUT, request.id, 0, 0, *fields), register_key(key)
    assert type(cluster.ask(N1, request)) is not Failed
    assert command(cluster, "begin table restore", (table,), "token", "sha", 1, False) == "won"
    stored = cluster.stores[N1].get(key)
    cluster.pass_ms(10_000, 250)
    assert cluster.stores[N1].get(key) == stored
    assert command(cluster, "end table restore", (table,), "token") == "won"
    cluster.pass_ms(10_000, 250)
    assert cluster.stores[N1].get(key) != stored


@pytest.mark.compiled
@pytest.mark.slow
def test_table_restores_are_bounded() -> None:
    cluster = MembershipCluster()
    verdicts = [
        command(cluster, "begin table restore", (f"t{number}",), "token", "sha", 1, True)
        for number in (0, *range(TABLE_RESTORES_MAX + 1))
    ]
    assert verdicts == ["won", "refused", *["won"] * (TABLE_RESTORES_MAX - 1), "refused"]


@pytest.mark.parametrize(
    "words",
    [
        ("begin restore",),
        ("begin restore", 1, 2, 3),
        ("load restore", "t", "s", 1, 1, ()),
        ("end restore", "t"),
        ("abort restore", "t"),
        ("end table restore", (), "t"),
        ("begin table restore", ({},), "t", "s", 1, True),
        ("begin restore", "t" * 999, "s", 1),
    ],
    ids=lambda words: words[0],
)
def test_a_malformed_or_untimely_command_is_refused(words: tuple[Any, ...]) -> None:
    assert command(MembershipCluster(), *words) == "refused"
