"""A batch that has left a silent node still hears from it, because its retry may be too old."""

import asyncio

import pytest
from fakes.cluster import fake_cluster, linked, silent

from dynamo.errors import Code, Failure
from dynamo.messages.batch import BATCH_PUT, BATCH_RESPONSE
from dynamo.messages.events import Received
from dynamo.messages.kv import PUT, failed
from dynamo.messages.strong import STRONG_PUT, STRONG_PUTS
from dynamo_client import Write, connect
from dynamo_client._cluster import calls, failover_timer

TOO_OLD = Failure(Code.WRITE_TOO_OLD, "the item has forgotten ids this old")


@pytest.fixture(autouse=True)
def fail_over_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(calls, "FAILOVER_MS_MIN", 25.0)
    monkeypatch.setattr(calls, "FAILOVER_TIMEOUT_MS_MIN", 50.0)
    monkeypatch.setattr(failover_timer, "QUEUED_TIMEOUT_MS", 50.0)


@pytest.mark.slow
@pytest.mark.parametrize(("first", "retry"), [(BATCH_PUT, BATCH_PUT), (STRONG_PUTS, STRONG_PUT)])
async def test_the_first_response_decides_a_write_whose_retry_is_too_old(
    first: int, retry: int
) -> None:
    held, refused = [], []

    def hold_or_refuse(node, link, message) -> None:
        if not held:
            held.append((node, Received(node.number(link), (message,))))
            return
        refusal = failed(message[1], TOO_OLD)
        link.send(
            (BATCH_RESPONSE, message[1], (refusal,) * 3) if message[0] == BATCH_PUT else refusal
        )
        refused.append(message)
        if len(refused) == (1 if retry == BATCH_PUT else 3):
            held[0][0].feed_later(held[0][1])

    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            for kind in {first, retry, PUT}:
                node.rule(kind, hold_or_refuse)
        table = db.table("cart") if first == BATCH_PUT else db.strong("ledger")
        writes = [Write("k", at, sort_key=str(at)) for at in range(3)]
        results = await table.batch_put(writes, timeout_ms=5000)
        assert refused
        assert not [each for each in results if isinstance(each, Exception)]
        assert not db._router.calls.in_flight - len(db._router.calls.long_polls)
        assert [each.value async for each in table.query("k")] == [0, 1, 2]


@pytest.mark.slow
async def test_only_the_write_that_is_too_old_waits_for_the_first_response() -> None:
    refusals = TOO_OLD, Failure(Code.NOT_SERVING, "stopping")

    def ignore_then_refuse(node, link, message) -> None:
        if len(cluster.requests(BATCH_PUT)) > 1:
            link.send((BATCH_RESPONSE, message[1], tuple(failed(0, each) for each in refusals)))

    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        for node in cluster.nodes.values():
            node.rule(BATCH_PUT, ignore_then_refuse)
        table, writes = db.table("cart"), [Write("k", at, sort_key=str(at)) for at in range(2)]
        batch = asyncio.create_task(table.batch_put(writes, timeout_ms=5000))
        while not (batch.done() or await table.get("k", sort_key="1")):
            await asyncio.sleep(0)
        assert not batch.done()
        batch.cancel()
        await asyncio.gather(batch, return_exceptions=True)
        assert not any(getattr(each, "is_listening", 0) for each in db._router.calls._open.values())


@pytest.mark.slow
async def test_a_retry_does_not_wait_for_the_slot_of_its_first_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with fake_cluster() as cluster, connect(cluster.seeds) as db:
        await linked(db)
        table = db.table("cart")
        await table.batch_put([Write("k", 0)])
        (first,) = [node for node in cluster.nodes.values() if node.requests(BATCH_PUT)]
        first.rule(BATCH_PUT, silent)
        monkeypatch.setattr(calls, "OPEN_MAX", len(db._router.calls.long_polls) + 1)
        (result,) = await table.batch_put([Write("k", 1)], timeout_ms=5000)
        assert len(first.requests(BATCH_PUT)) == 2
        assert isinstance(result, bytes)
