"""The model clients retry writes with every public option, and no acknowledged value is lost."""

from collections import defaultdict
from collections.abc import Callable
from inspect import getmembers, isfunction, signature
from itertools import combinations
from typing import Any, NamedTuple

import pytest
from mutations.ttl import CROSSED

from dynamo.messages.batch import BatchPut
from dynamo.messages.kv import GET_RESPONSE, Put
from dynamo.messages.ttl import (
    FOREVER_MS,
    GET_AND_TOUCH,
    KEEP_MS,
    TOUCH_RESPONSE,
    GetAndTouch,
    Touch,
    TouchResponse,
)
from dynamo.records.idempotency import is_keyed, write_identity
from dynamo.testing.runner.scenario import Scenario
from dynamo.testing.workloads.batches import split_batch_put
from dynamo.testing.workloads.calls import Calls
from dynamo.testing.workloads.client import DEADLINE_MS
from dynamo.testing.workloads.crossed import CROSSED_TABLES
from dynamo_client import Table, Write
from dynamo_client._requests.document import Options
from dynamo_protos import kv_pb2

pytestmark = pytest.mark.slow


class Retry(NamedTuple):
    """A repeated put as it was sent, and the touches of its item."""

    put: Put
    is_batch: bool
    touches: list[Touch]


USES: dict[str, Callable[[Retry], object]] = {
    "ttl": lambda it: it.put.ttl_ms > 0,
    "context": lambda it: it.put.context,
    "operation_id": lambda it: is_keyed(it.put.operation),
    "w": lambda it: it.put.w,
    "strict": lambda it: it.put.strict,
    "sort_key": lambda it: it.put.sort_key,
    "timeout_ms": lambda it: it.put.deadline_ms != DEADLINE_MS,
    "retried": lambda it: it.put.retried,
    "batch": lambda it: it.is_batch,
    "touch": lambda it: it.touches,
}
"""Whether a retry has an option. Each must occur with and without each other one."""
SPECIAL_VALUES: dict[str, Callable[[Retry], object]] = {
    "delete": lambda it: it.put.payload is None,
    "ttl=never": lambda it: it.put.ttl_ms == FOREVER_MS,
    "ttl=keep": lambda it: it.put.ttl_ms < KEEP_MS,
    "touch to never": lambda it: (
        it.put.ttl_ms > 0 and any(touch.ttl_ms == FOREVER_MS for touch in it.touches)
    ),
    "touch with w": lambda it: any(touch.w for touch in it.touches),
}
SYNONYMS = {"ttl_ms": "ttl", "writes": "batch", "keys": "batch", "items": "batch"}
NOT_OPTIONS = {
    *("self", "unsupported", "table", "key", "value", "fn", "path", "changes"),
    *(each.name for each in kv_pb2.ChangeRequest.DESCRIPTOR.oneofs_by_name["change"].fields),
    *("r", "pr", "session"),  # these affect only reads, and no write carries them
    *("started_ms", "confirmation"),  # the scope of a touch, which test_late_touches.py covers
    "return_item",  # selects another message, which test_touches_that_return_the_item crosses
}


def list_public_options() -> set[str]:
    """Return the arguments of every method and RPC that takes a write quorum."""
    methods = [each for name, each in getmembers(Table, isfunction) if not name.startswith("_")]
    messages = kv_pb2.DESCRIPTOR.message_types_by_name
    calls = [signature(each).parameters for each in methods] + [Options.__annotations__]
    calls += [each.fields_by_name for name, each in messages.items() if name.endswith("Request")]
    names = {name for call in calls if "w" in call for name in call}
    names |= {*Write._fields, *messages["BatchWrite"].fields_by_name}
    names |= {*messages["BatchDeleteItem"].fields_by_name}
    return {SYNONYMS.get(name, name) for name in names - NOT_OPTIONS}


def record_retries(monkeypatch: pytest.MonkeyPatch) -> dict[str, list[Retry]]:
    """Run a seed, and return the retries that its clients sent, by conflict rule."""
    rules, found = {table.id: table.conflict_rule for table in CROSSED_TABLES}, defaultdict(list)
    touches, seen, send = defaultdict(list), set(), Calls._send

    def record(calls: Calls, node: Any, message: Any, *rest: Any) -> None:
        is_batch = isinstance(message, BatchPut)
        for each in split_batch_put(message) if is_batch else [message]:
            item = each[4:7]
            if isinstance(each, Touch):
                touches[item].append(each)
            elif isinstance(each, Put):
                if (write := (item, write_identity(each.operation))) in seen:
                    found[rules[each.table]].append(Retry(each, is_batch, touches[item]))
                seen.add(write)
        send(calls, node, message, *rest)

    monkeypatch.setattr(Calls, "_send", record)
    assert not Scenario(0, CROSSED).run().violation
    return found


def test_every_public_write_option_is_drawn_with_a_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    assert list_public_options() == USES.keys() - {"touch"}, "draw it in write_options.py"
    retries = record_retries(monkeypatch)
    for rule in ("siblings", "lww", "crdt"):
        for name, is_used in (USES | SPECIAL_VALUES).items():
            assert any(map(is_used, retries[rule])), f"no retry has {name} under {rule}"
        for one, other in combinations(USES.keys() - {"retried"}, 2):
            drawn = {(bool(USES[one](it)), bool(USES[other](it))) for it in retries[rule]}
            assert len(drawn) == 4, f"{one} and {other} depend on each other under {rule}"


def test_touches_that_return_the_item(monkeypatch: pytest.MonkeyPatch) -> None:
    call, found = Calls.call, []

    def call_with_item(calls: Calls, node: Any, message: Any, then: Any, *rest: Any) -> None:
        def convert(response: Any) -> None:
            if getattr(response, "kind", None) == GET_RESPONSE:
                found.append(bool(response.payloads))
                response = TouchResponse(TOUCH_RESPONSE, response.id, found[-1])
            then(response)

        if isinstance(message, Touch):
            call(
                calls,
                node,
                GetAndTouch(GET_AND_TOUCH, *message[1:-2], 0, *message[-2:]),
                convert,
                *rest,
            )
        else:
            call(calls, node, message, then, *rest)

    monkeypatch.setattr(Calls, "call", call_with_item)
    assert not Scenario(0, CROSSED).run().violation
    assert set(found) == {True, False}


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 21))
def test_no_acknowledged_value_is_lost(seed: int) -> None:
    config = CROSSED
    if seed % 2:
        kinds = ("isolation", "partition", "loss", "crash", "pause", "join", "leave", "duplication")
        config = config._replace(nodes=5, spares=1, tracks=2, kinds=kinds)
    assert not Scenario(seed, config).run().violation
