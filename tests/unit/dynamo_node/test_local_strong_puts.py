"""Strong puts of a node's own callers, such as those of gRPC."""

from collections.abc import AsyncIterator
from dataclasses import replace
from typing import Any

import pytest

from dynamo.config import builtin
from dynamo.messages.strong import AcceptBatch
from dynamo.records.operation_token import decode_operation
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.strong.outbox import PaxosOutbox
from dynamo.strong.receipts import STAMP_BYTES
from dynamo.strong.register import Verdict
from dynamo.toolkit.process.ports import reserve_port
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_node.api.strong import ItemName, StrongService, StrongWrite
from dynamo_node.runtime.assembly import running_node


@pytest.fixture
async def service() -> AsyncIterator[StrongService]:
    base = builtin(1)
    config = replace(
        base, nodes=(replace(base.nodes[0], port=reserve_port(), durability="memory"),)
    )
    async with running_node(config, "n1", bootstrap=True, engine=MemoryEngine()) as node:
        yield StrongService(ApiService(node, OperationIds(1, 500, node.wall_ms), 10))


async def test_a_batch_shares_its_accepts_and_keeps_its_verdicts(
    service: StrongService, monkeypatch: pytest.MonkeyPatch
) -> None:
    sent, flush = list[Any](), PaxosOutbox.flush

    def observe(outbox: PaxosOutbox) -> list[Any]:
        effects: list[Any] = flush(outbox)
        sent.extend(effect.message for effect in effects)
        return effects

    monkeypatch.setattr(PaxosOutbox, "flush", observe)
    items = [ItemName("ledger", b"k%d" % number, b"") for number in range(10)]
    await service.put(StrongWrite(items[0], b"old"), 20_000)
    results = await service.put_batch([StrongWrite(each, b"new", 0) for each in items], 20_000)
    assert [each[0].verdict for each in results] == [Verdict.CONFLICT] + [Verdict.APPLIED] * 9
    assert max(len(each.requests) for each in sent if type(each) is AcceptBatch) >= 9


async def test_puts_share_a_few_slots_and_the_latest_ids_stay_known(service: StrongService) -> None:
    write = StrongWrite(ItemName("ledger", b"k", b""), b"v")
    ids = [(await service.put(write, 20_000))[1] for _ in range(200)]
    assert len({decode_operation(id).operation[STAMP_BYTES:] for id in ids}) <= 65
    assert await service.get_outcome(decode_operation(ids[-64]), 20_000) == "applied"
    assert await service.get_outcome(decode_operation(ids[0]), 20_000) == "unknown"
    repeated, _ = await service.put(write._replace(operation_id=ids[-64]), 20_000)
    assert repeated.version == 137
