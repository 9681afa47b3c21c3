"""The API repeats a table change, and recognizes the effect of an undecided attempt."""

import asyncio
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from dynamo.config import TableConfig
from dynamo.errors import GRPC_STATUS, Code
from dynamo.messages.membership import ADMIN_RESPONSE, AdminResponse
from dynamo.model.table_effects import has_taken_effect
from dynamo_node.api.errors import RequestFailed
from dynamo_node.api.grpc.errors import render_failure
from dynamo_node.api.operation_ids import OperationIds
from dynamo_node.api.service import ApiService
from dynamo_protos import kv_pb2


class ScriptedNode:
    """Answers with the given verdicts. The table exists from the last one on."""

    def __init__(self, *verdicts: str) -> None:
        self.verdicts = [*verdicts]

    async def call(self, message: Any, deadline_ms: int) -> AdminResponse:
        return AdminResponse(ADMIN_RESPONSE, 0, verdict := self.verdicts.pop(0), 1, verdict)

    def tables(self) -> tuple[TableConfig, ...]:
        return () if self.verdicts else (TableConfig(name="orders", id=1, ttl="1h"),)


async def create(node: Any, ttl: str) -> None:
    api = ApiService(node, OperationIds(1, 1000, lambda: 0), 10)
    await api.change_table("create", "orders", {"ttl": ttl}, 20_000)


@pytest.mark.parametrize("verdicts", ["busy lost won", "open won", "open refused"])
async def test_a_change_is_repeated_until_it_is_decided(verdicts: str) -> None:
    node = ScriptedNode(*verdicts.split())
    await create(node, "1h")
    assert not node.verdicts


@pytest.mark.parametrize(("verdicts", "ttl"), [("lost refused", "1h"), ("open refused", "2h")])
async def test_another_callers_table_is_a_conflict(verdicts: str, ttl: str) -> None:
    with pytest.raises(RequestFailed, match="refused"):
        await create(ScriptedNode(*verdicts.split()), ttl)


async def test_without_a_majority_a_short_deadline_names_the_absent_voters() -> None:
    node = SimpleNamespace(call=lambda *_: asyncio.Future(), tables=tuple)
    status = SimpleNamespace(me="n1", epoch=1, voters=["n1", "n2", "n3"], is_linked=lambda _: False)
    api = ApiService(node, OperationIds(1, 1000, lambda: 0), 10, status=status)
    with pytest.raises(RequestFailed, match="majority") as raised:
        await api.change_table("create", "orders", {}, 30)
    info = render_failure(raised.value)
    assert (GRPC_STATUS[Code(info.code)], info.outcome) == ("UNAVAILABLE", kv_pb2.OUTCOME_UNKNOWN)
    assert [cause.node for cause in info.causes] == ["n2", "n3"]


async def test_a_stopping_node_repeats_nothing() -> None:
    api = ApiService(ScriptedNode(), OperationIds(1, 1000, lambda: 0), 10)
    await api.drain()
    with pytest.raises(RequestFailed, match="stopping") as raised:
        await api.change_table("create", "orders", {}, 600_000)
    assert not raised.value.failure.unknown


def test_only_a_refusal_of_the_same_settings_confirms_a_settling_alter() -> None:
    table = SimpleNamespace(is_settling=True)
    confirms = partial(has_taken_effect, "alter", {"n": 5}, table)
    assert confirms(refusal="orders already has these settings")
    assert not confirms(refusal="orders is still moving")
    assert not confirms(refusal="")


def test_a_table_that_the_sender_never_knew_does_not_count_as_dropped() -> None:
    assert not has_taken_effect("drop", {"id": 0}, None, refusal="")
    assert has_taken_effect("drop", {"id": 0}, None, refusal="there is no table orders")
    assert has_taken_effect("drop", {"id": 7}, None, refusal="")
