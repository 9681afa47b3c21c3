"""For every N, R and W, a ring change finishes or names the table that blocks it."""

import asyncio
from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest
from clusters import membership_cluster
from clusters.membership_cluster import KEYS, N1, N2, N3, N5, MembershipCluster, address_of

from dynamo.config import builtin
from dynamo.messages.kv import ReplicaPage
from dynamo.protocol import PROTOCOL_MAX
from dynamo_client.cli import member_change

pytestmark = pytest.mark.slow

COMMANDS = {"replace": (N3, N5, "", "", 1.0, *address_of(N5)), "leave": (N3,)}
QUICK = {(3, 1, 3, True), (3, 2, 3, False), (3, 3, 1, True), (1, 1, 1, True)}
CASES = [
    pytest.param(
        action, *table, marks=() if action == "replace" and (*table,) in QUICK else pytest.mark.long
    )
    for action, *table in product(COMMANDS, *[(1, 2, 3)] * 3, (True, False))
    if max(table[1:3]) <= table[0]
]


def remove_dead_node(monkeypatch, action, n, r, w, sloppy):
    config = replace(builtin(4), tables=(replace(builtin(4).tables[0], n=n, r=r, w=w),))
    monkeypatch.setattr(membership_cluster, "builtin", lambda _: config)
    cluster = MembershipCluster(4, 8, sloppy)
    for key in KEYS:
        cluster.put_ok(N1, key, b"v")
    cluster.stop(N3), cluster.add(N5)
    assert cluster.admin(N1, action, *COMMANDS[action]).verdict == "won"
    return cluster


def get_change(cluster):
    return cluster.cores[N1].kernel.status()["change"]


@pytest.mark.parametrize(("action", "n", "r", "w", "sloppy"), CASES)
def test_removing_a_dead_node(monkeypatch, action, n, r, w, sloppy):
    cluster = remove_dead_node(monkeypatch, action, n, r, w, sloppy)
    announced = get_change(cluster).get("blockers")
    cluster.pass_ms(12_000, 500)
    if w == 1 or (r == 1 and w == n):
        assert get_change(cluster)["blockers"] == announced
        assert f"table cart (N={n}, R={r}, W={w}) until n3" in announced[0]
        assert ("may lose" in announced[0]) == (w == 1)
        assert cluster.admin(N1, "force", N3).verdict == "won"
        cluster.pass_ms(5000, 500)
    else:
        assert announced is None
    assert get_change(cluster) is None
    for key in KEYS:
        is_lost = cluster.ring.preference_list(cluster.place(key)[0], n) == (N3,)
        response = cluster.ask(N1, cluster.get_message(key)._replace(r=n))
        assert getattr(response, "payloads", response) == (() if is_lost else (b"v",))


def test_a_sole_owner_serves_after_a_forced_end(monkeypatch):
    cluster = remove_dead_node(monkeypatch, "replace", 1, 1, 1, True)
    assert cluster.admin(N1, "force").verdict == "won"
    assert {cluster.read(N1, key) for key in KEYS} == {(), (b"v",)}


class ClusterThatCannotCopy(MembershipCluster):
    def receive(self, envelope):
        return type(envelope.message) is not ReplicaPage and super().receive(envelope)


@pytest.mark.parametrize("end", [("drop table", "narrow"), ("force",)], ids=["drop", "force"])
def test_an_absent_node_rebuilds_only_what_a_remaining_table_lacks(end):
    cluster = ClusterThatCannotCopy(3, 8)
    assert cluster.admin(N1, "create table", "narrow", {"n": 2, "r": 1, "w": 2}).verdict == "won"
    assert cluster.admin(N1, "weight", N2, 2.0).verdict == "won"
    cluster.pass_ms(1000, 250)
    assert any(reason.startswith(N2) for reason in get_change(cluster)["waiting"])
    cluster.stop(N2)
    assert cluster.admin(N1, *end).verdict == "won"
    cluster.pass_ms(5000, 250)
    assert get_change(cluster) is None
    cluster.start(N2)
    cluster.pass_ms(2000, 250)
    assert cluster.epochs()[N2] == cluster.epochs()[N1]
    assert bool(cluster.cores[N2].kernel.missing()) == (end == ("force",))


def test_a_blocked_change_finishes_when_the_node_returns(monkeypatch):
    cluster = remove_dead_node(monkeypatch, "replace", 3, 3, 1, True)
    cluster.start(N3)
    cluster.pass_ms(5000, 250)
    assert get_change(cluster) is None


def test_the_commands_name_the_blocking_table(monkeypatch):
    cluster = remove_dead_node(monkeypatch, "replace", 3, 3, 1, True)

    async def status():
        return {"nodes": {N1: {"state": "serving", "ring_epoch": 2, "change": get_change(cluster)}}}

    async def fetch_topology(db):
        return cluster.cores[N1].topology

    async def active_protocol():
        return PROTOCOL_MAX

    monkeypatch.setattr("dynamo_client.cli.force_preview.fetch_topology", fetch_topology)
    view = SimpleNamespace(rings=cluster.cores[N1].kernel.state.rings, tables={})
    db = SimpleNamespace(status=status, active_protocol=active_protocol, view=lambda: view)
    for command in member_change.transfers(db, False), member_change.force(db, [], False):
        assert any("blocked by table cart" in line for line in asyncio.run(command).lines)
