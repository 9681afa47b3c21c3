"""Further passes over a quarantined store leave out the registers that have returned."""

import asyncio
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest

from dynamo.config import builtin
from dynamo.errors import Code, Failure
from dynamo.messages.kv import failed
from dynamo.messages.strong import StrongResponse
from dynamo.model.keys import item_key, register_key
from dynamo.records.record import operation_id
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import Register, encode_register
from dynamo.strong.reinstatement import reinstate
from dynamo_node.recovery import reinstate as passes
from dynamo_node.recovery.plan import Plan, StorePlan, TablePlan, save_plan

TABLE = 9
KEYS = [item_key(0, TABLE, b"%02d" % number, b"") for number in range(40)]
OLD = Register(57, b"old", outcomes=((operation_id(1 << 39, 1, 1), 57),))
PLAN = Plan([StorePlan("damaged-1", 0, {TABLE: TablePlan("stock", frozenset({0}))})], True, True)


class FakeNode:
    """Decides each round at once. The last item's owners are down until `is_down` is cleared."""

    def __init__(self) -> None:
        self.config = builtin(1)
        self.stored = list(KEYS)
        self.registers: dict[bytes, Register] = {}
        self.is_down, self.failures, self.is_repeating = True, 0, asyncio.Event()

    def is_serving(self) -> bool:
        return True

    def table_by_name(self, name):
        return SimpleNamespace(id=TABLE)

    def records(self):
        data = Acceptor(value=encode_register(OLD)).encoded()
        return iter([(register_key(key), data) for key in self.stored])

    async def reinstate(self, event):
        if self.is_down and event.key == KEYS[-1]:
            self.failures += 1
            if self.failures > passes.ATTEMPTS:
                self.is_repeating.set()
            return failed(0, Failure(Code.NOT_SERVING, "down"))
        after, outcome = reinstate(self.registers.get(event.key, Register()), event)
        self.registers[event.key] = after
        return StrongResponse(0, 0, *outcome)


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    node = FakeNode()
    monkeypatch.setattr(passes, "read_store", lambda *_: nullcontext(node))
    monkeypatch.setattr(passes, "PAUSE_S", 0)
    monkeypatch.setattr(passes, "REPEAT_S", 0)
    (tmp_path / "damaged-1").mkdir()
    save_plan(tmp_path, PLAN)
    return node


async def return_and_delete(node: FakeNode, root: Path) -> asyncio.Task[None]:
    """Return all items but the last, delete them and collect their tombstones."""
    task = asyncio.create_task(passes.reinstate_registers(node, root))
    await asyncio.wait_for(node.is_repeating.wait(), 30)
    assert sorted(node.registers) == KEYS[:-1]
    node.registers.clear()
    return task


async def stop(task: asyncio.Task[None]) -> None:
    task.cancel()
    await asyncio.wait([task])


@pytest.mark.parametrize("restarts", [False, True])
async def test_an_item_that_was_deleted_after_its_return_stays_deleted(node, tmp_path, restarts):
    task = await return_and_delete(node, tmp_path)
    if restarts:
        await stop(task)
        task = asyncio.create_task(passes.reinstate_registers(node, tmp_path))
    else:
        node.is_repeating.clear()
        node.failures = 0
        await asyncio.wait_for(node.is_repeating.wait(), 30)
    node.is_down = False
    await task
    assert list(node.registers) == KEYS[-1:]
    assert [path.name for path in tmp_path.iterdir()] == ["recovered-1"]


@pytest.mark.parametrize("change", ["new plan", "a record became unreadable"])
async def test_no_item_is_skipped_on_account_of_other_progress(node, tmp_path, change):
    await stop(await return_and_delete(node, tmp_path))
    if change == "new plan":
        save_plan(tmp_path, PLAN)
    else:
        del node.stored[0]
    node.is_down = False
    await passes.reinstate_registers(node, tmp_path)
    assert sorted(node.registers) == node.stored
