"""A retry keeps its call's options and errors, and a late attempt undoes no later write."""

from typing import Any

import pytest
from fakes.cluster import FakeNode, Raw, fake_cluster, hang_up, linked, refuse

from dynamo.errors import Code, Failure, PermissionDenied
from dynamo.messages.batch import BATCH_PUT
from dynamo.messages.events import Received
from dynamo.messages.kv import PUT
from dynamo.messages.registry import parse
from dynamo.messages.strong import STRONG_PUT
from dynamo.wire import Link
from dynamo_client import Write, connect


async def test_every_attempt_of_a_batch_has_its_quorum_and_ttl() -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            node.rule(BATCH_PUT, hang_up)
        (context,) = await db.table("cart").batch_put([Write("k", 1, ttl="60s")], w=3)
        assert isinstance(context, bytes)
        batches, puts = (map(parse, cluster.requests(kind)) for kind in (BATCH_PUT, PUT))
        assert [(each.w, each.writes[0][-1]) for each in batches] == [(3, 60_000)] * 2
        assert {(each.w, each.ttl_ms) for each in puts} == {(3, 60_000)}


async def test_a_batch_whose_attempts_are_all_refused_reports_the_refusal() -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            node.rule(BATCH_PUT, refuse(Failure(Code.NOT_SERVING)))
            node.rule(PUT, refuse(Failure(Code.PERMISSION_DENIED)))
        (error,) = await db.table("cart").batch_put([("k", 1)])
        assert isinstance(error, PermissionDenied)


@pytest.mark.parametrize(("name", "kind"), [("session", BATCH_PUT), ("ledger", STRONG_PUT)])
async def test_a_delayed_first_attempt_does_not_undo_a_later_write(name: str, kind: int) -> None:
    delayed: list[Raw] = []

    def delay_first_attempt(node: FakeNode, link: Link, message: Raw) -> None:
        delayed.append(message)
        hang_up(node, link, message)

    def deliver_it_instead(node: FakeNode, link: Link, message: Raw) -> None:
        node.feed_later(Received(node.number(link), ((*message[:2], *delayed.pop()[2:]),)))

    async with fake_cluster(1) as cluster, connect(cluster.seeds) as db:
        table: Any = db.strong(name) if kind == STRONG_PUT else db.table(name)
        cluster["n1"].rule(kind, delay_first_attempt, times=1)
        await table.batch_put([("k", "first")])
        await table.put("k", "second")
        cluster["n1"].rule(kind, deliver_it_instead, times=1)
        await table.batch_put([("k", "third")])
        assert not delayed
        # A strong item refuses the late attempt, and the client takes that for its third put's.
        assert (await table.get("k")).value == ("third" if kind == STRONG_PUT else "second")
