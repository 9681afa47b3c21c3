"""Return the registers that `recover` has selected to the running cluster.

Invariant: a store leaves quarantine only after a quorum has decided each selected register, or a
later write of its item. Until then every start of the node resumes. A register that is known to be
decided is not proposed again: that could undo a later delete whose tombstone has been collected.

See design/storage.md#recovery-of-unreplicated-items.
"""

import asyncio
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from itertools import islice
from pathlib import Path

import msgspec
import structlog

from dynamo.encryption.key_file import load_keyring
from dynamo.errors import Code, DynamoError, UnknownTable
from dynamo.messages.events import Reinstate
from dynamo.messages.kv import Failed, failure_of
from dynamo.messages.strong import StrongResponse
from dynamo.model.keys import is_register_key, item_of_register, parse_item_key, table_of_key
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.types import ItemKey
from dynamo.storage.offline import read_store
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import Verdict, decode_register
from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import ItemLocation, TableRef
from dynamo.transactions.engine.indexes import compare_rows
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.envelope import Envelope, decode_envelope
from dynamo.transactions.storage.port import Slot
from dynamo_node.recovery import quarantine
from dynamo_node.recovery.plan import Page, Plan, Progress, StorePlan, load_plan, save_plan
from dynamo_node.recovery.selection import may_hide_item
from dynamo_node.runtime.node import Node

PAGE_RECORDS = 32
"""Records read, and rounds run, at once; at most 64, the bits of a `Progress` entry. Raising it is
faster at the expense of requests."""
ATTEMPTS = 8
"""Tries per item before the next items get their turn. The store is then read again."""
PAUSE_S = 0.02
"""The pause after an item's first failure. It doubles with each attempt."""
REPEAT_S = 5.0
"""The pause before a store is read again."""

Step = Callable[[StorePlan, ItemKey, bytes], Awaitable[bool | None]]
"""Returns True if the register is decided, and must not be proposed again."""

log = structlog.get_logger()


async def reinstate_registers(node: Node, root: Path) -> None:
    """Carry out the plan in `root`, if there is one."""
    try:
        if (plan := await asyncio.to_thread(load_plan, root)) is not None:
            await _Reinstatement(node, root, plan).run()
    except (OSError, DynamoError, msgspec.DecodeError) as error:
        log.error("cannot reinstate items; run `dynamo-node recover` again", reason=str(error))


class _Reinstatement:
    def __init__(self, node: Node, root: Path, plan: Plan) -> None:
        self._node, self._root, self._plan = node, root, plan
        self._doubtful = set[str]()
        """The tables with items that are absent, and may have been deleted on purpose."""
        self._refs: dict[str, TableRef | None] = {}
        """The transactional table of each table of items."""

    async def run(self) -> None:
        stores = [store for store in self._plan.stores if (self._root / store.name).exists()]
        if len(stores) < len(self._plan.stores):
            log.warning("a quarantined store is gone, so its items cannot be reinstated")
        for store in stores:
            progress = await asyncio.to_thread(Progress, self._root, store)
            await self._repeat(self._propose, store, progress)
        for store in stores:  # the catalog may be among the registers, so this comes second
            if any(table.name.startswith(ITEMS_PREFIX) for table in store.tables.values()):
                await self._repeat(self._index, store, None)
        await asyncio.to_thread(self._finish, stores)
        if self._doubtful:
            log.warning(
                "items that may have been deleted since stay in quarantine; "
                "`dynamo-node recover --despite-deletes` returns them",
                tables=sorted(self._doubtful),
            )
        else:
            log.info("recovered items reinstated")

    def _finish(self, stores: list[StorePlan]) -> None:
        if self._plan.is_complete and not self._doubtful:
            for store in reversed(stores):
                quarantine.mark_recovered(self._root / store.name)
        save_plan(self._root, None)

    async def _repeat(self, step: Step, store: StorePlan, progress: Progress | None) -> None:
        """Apply a step to a store's selected registers until it has succeeded for all."""
        while store.tables:
            while not self._node.is_serving():
                await asyncio.sleep(PAUSE_S)
            if (error := await self._visit(step, store, progress)) is None:
                return
            log.warning("some recovered items are not reinstated yet", reason=str(error))
            await asyncio.sleep(REPEAT_S)

    async def _visit(
        self, step: Step, store: StorePlan, progress: Progress | None
    ) -> DynamoError | None:
        """Return the last failure, if any."""
        loop, pages, error = asyncio.get_running_loop(), self._read_pages(store), None
        with ThreadPoolExecutor(1) as reader:
            run, numbered = partial(loop.run_in_executor, reader), enumerate(pages)
            try:
                while (found := await run(next, numbered, None)) is not None:
                    number, page = found
                    done = await run(progress.read, number, page) if progress else set()
                    todo = [at for at in range(len(page)) if at not in done]
                    steps = [partial(step, store, *page[at]) for at in todo]
                    results = await asyncio.gather(*map(_try, steps))
                    decided = {at for at, each in zip(todo, results, strict=True) if each is True}
                    if progress and decided:
                        await run(progress.write, number, page, done | decided)
                    error = next((each for each in results if isinstance(each, DynamoError)), error)
            finally:
                await run(pages.close)
        return error

    def _read_pages(self, store: StorePlan) -> Generator[Page]:
        key_file = self._node.config.security.encryption_key_file
        keyring = load_keyring(key_file) if key_file else None
        with read_store(str(self._root / store.name), keyring) as source:
            records = source.records()
            while rows := list(islice(records, PAGE_RECORDS)):
                yield [
                    (item, value)
                    for key, data in rows
                    if is_register_key(ItemKey(key))
                    and _is_selected(store, item := item_of_register(ItemKey(key)))
                    and (value := Acceptor.decoded(data).value)
                ]

    async def _propose(self, store: StorePlan, key: ItemKey, register: bytes) -> bool:
        name, despite_deletes = store.tables[table_of_key(key)].name, self._plan.despite_deletes
        table = self._node.table_by_name(name)
        if table is None or table.id != table_of_key(key):
            return False  # dropped
        newest_stamp = None if despite_deletes else store.newest_stamp
        replaces_tombstone = despite_deletes and name.startswith(ITEMS_PREFIX)
        response = await self._node.reinstate(
            Reinstate(0, 0, key, register, newest_stamp, replaces_tombstone)
        )
        if isinstance(response, StrongResponse) and response.final:
            is_doubtful = response.verdict == Verdict.CONFLICT and may_hide_item(
                name, response.payload
            )
        elif isinstance(response, Failed) and response.code == Code.WRITE_TOO_OLD:
            is_doubtful = True
        elif isinstance(response, Failed):
            raise failure_of(response).error()
        else:
            raise DynamoError("a delete of the item was being decided")
        if is_doubtful and decode_register(register).payload is not None:
            self._doubtful.add(name)
            return False
        return True

    async def _index(self, store: StorePlan, key: ItemKey, register: bytes) -> None:
        """Write an item's index rows, which a sweep or a backfill took for those of no item."""
        _, id, *item_key = parse_item_key(key)
        if not store.tables[id].name.startswith(ITEMS_PREFIX):
            return
        engine = self._node.transactions.get()
        deadline_ms = engine.store.now_ms() + TIMEOUT_MS
        if (ref := await self._find_ref(store.tables[id].name, deadline_ms)) is None:
            return
        with suppress(UnknownTable):  # dropped
            table = await engine.catalog.open(ref, deadline_ms)
            if table.items != id or not (table.indexes or table.log):
                return
            item = ItemLocation(table, item_key[0], Slot(id, *item_key))
            await engine.items.upgrade(item, deadline_ms)
            payload, version = await engine.store.read(item.slot, deadline_ms)
            if payload is not None:
                rows, _ = compare_rows(item, Envelope(b"", 0), decode_envelope(payload))
                await engine.indexes.add(item, rows, version, deadline_ms)

    async def _find_ref(self, items: str, deadline_ms: float) -> TableRef | None:
        if items not in self._refs:
            entries = await self._node.transactions.get().catalog.read_all(deadline_ms)
            self._refs |= {items: None} | {
                layout.name_items(name): TableRef(name, entry.id) for name, entry in entries.items()
            }
        return self._refs[items]


def _is_selected(store: StorePlan, item: ItemKey) -> bool:
    partition, id, _, _ = parse_item_key(item)
    return id in store.tables and partition in store.tables[id].partitions


async def _try(step: Callable[[], Awaitable[bool | None]]) -> DynamoError | bool | None:
    """Run a step until it succeeds, or return its last failure."""
    failure = None
    for attempt in range(ATTEMPTS):
        try:
            return await step()
        except DynamoError as error:
            failure = error
            await asyncio.sleep(PAUSE_S * 2**attempt)
    return failure
