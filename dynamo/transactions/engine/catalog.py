"""Reads and changes table definitions, and caches them under a lease.

Invariant: an operation returns only after `open`, called after its last access to an item, has
given it the definition that it used. A backfill starts FENCE_MS after its generation was published,
so either it finds the item, or the operation learns of the generation and updates the item itself.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from dynamo.errors import Code, Failure, UnknownTable
from dynamo.transactions.dynamodb.stored_items import find_item_check
from dynamo.transactions.engine.background import BackgroundTasks
from dynamo.transactions.schema import check_name, list_declared_fields
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import Address, pack, unpack
from dynamo.transactions.storage.index_rows import IndexFields
from dynamo.transactions.storage.port import SUPERSEDED, Segment, Slot, Store, Stored
from dynamo.util.tuples import new_tuple

LEASE_MS = 1000.0
"""How long a definition is used. Raising it delays backfills; lowering it adds catalog reads."""
FENCE_MS = 1.25 * LEASE_MS
"""The margin is for clocks that run at different rates."""
RENEWAL_MS = LEASE_MS / 2
"""With regions: the age at which a lease is renewed, so that no request waits for the WAN."""
IDLE_MS = 30_000.0
"""How long after a table's last use its renewals go on. Raising it adds catalog reads."""
PAGE_ITEMS = 256
RESET_POLL_MS = 100.0
_TORN = Failure(
    Code.NOT_SERVING,
    "the cluster has returned to an earlier state, and the nodes have yet to reset this table's "
    "indexes and change log; retry. If this lasts, the nodes' logs have the cause",
)


class TableRef(NamedTuple):
    """A table's name and, unless any table of that name will do, its id."""

    name: str
    id: str | None = None
    shows_expired: bool = False
    """Whether an expired item exists until the nodes delete it, as in the DynamoDB API."""


@dataclass(slots=True)
class WritePause:
    """What a writer knows of the pause that the nodes ask for; see `backpressure`."""

    duration_ms: float = 0.0
    until_ms: float = 0.0
    checked_ms: float = float("-inf")
    writes: int = 0


class OpenTable:
    """An active table's definition, and the ids of the store's tables that hold its data."""

    def __init__(self, name: str, definition: Definition, items: int, rows: int) -> None:
        self.name, self.definition, self.items, self.rows = name, definition, items, rows
        self.id, self.generation = definition.id, definition.generation
        self.ref, self.info = TableRef(name, definition.id), definition.describe(name)
        self.indexes = {
            index.name: IndexFields.build(index.id, index.describe())
            for index in definition.indexes
        }
        self.expiry = self.info.spec.expiry
        self.paths = {field.path for field in list_declared_fields(self.info.spec)}
        """The parts of a value that the indexes and the expiry read."""
        self.item_check = find_item_check(self.info)
        self.log = definition.log.created_ms if definition.log else 0
        self.has_upkeep = bool(self.expiry or self.log or self.indexes)
        self.pause = WritePause()
        self.valid_until_ms = self.used_ms = 0.0
        self.renewed_until_ms = 0.0
        """The end of a lease that no request has used yet."""
        self.expirations = 0
        self.expects_inserts = True
        """Whether the last write of an item that was not remembered found it missing."""
        self.has_small_items = False
        """Whether the last page of an index had only small items."""

    def place(self, key: bytes, sort_key: bytes) -> Slot:
        return new_tuple(Slot, (self.items, layout.shorten_key(key), sort_key))

    def check_missing(self, key: bytes, sort_key: bytes) -> None:
        """Raise InvalidRequest if an item is missing because its keys have the wrong type."""
        if self.item_check is not None:
            self.item_check.check_missing(key, sort_key)

    def locate(self, key: bytes, sort_key: bytes) -> ItemLocation:
        return new_tuple(ItemLocation, (self, key, self.place(key, sort_key)))


class ItemLocation(NamedTuple):
    """An item's place. If only its register was known, a long `key` is in its shortened form."""

    table: OpenTable
    key: bytes
    slot: Slot

    @property
    def address(self) -> Address:
        return Address(self.table.name, self.table.id, self.slot.key, self.slot.sort_key)


COMMITS = TableRef("", "")
"""The built-in table `tx-commits`."""


class Catalog:
    def __init__(
        self, store: Store, background: BackgroundTasks, *, opens_deleting: bool = False
    ) -> None:
        """`opens_deleting` is for the last sweep of a table that is being dropped."""
        self._store, self._background = store, background
        self._open_states = ("active", "deleting") if opens_deleting else ("active",)
        self._open: dict[str, OpenTable] = {}
        self._loading: dict[str, asyncio.Event] = {}

    def recall(self, name: str) -> OpenTable | None:
        """Return a definition whose lease still holds, without a request."""
        table = self._open.get(name)
        return table if table and self._store.now_ms() < table.valid_until_ms else None

    def find(self, ref: TableRef) -> OpenTable | None:
        """Return what `open` would, if that takes no request."""
        table = self._open.get(ref.name)
        is_leased = table and self._store.now_ms() < table.valid_until_ms
        return table if table and is_leased and ref.id in (None, table.id) else None

    async def open(self, ref: TableRef, deadline_ms: float) -> OpenTable:
        """Return a definition that was current less than a lease ago. Raises UnknownTable."""
        called_ms = self._store.now_ms()
        while True:
            table = self._open.get(ref.name)
            if table and called_ms < table.valid_until_ms and ref.id in (None, table.id):
                return table
            if table and table.valid_until_ms < table.renewed_until_ms:
                table.valid_until_ms, table.used_ms = table.renewed_until_ms, called_ms
                continue
            loading = self._loading.get(ref.name)
            if loading is None or self._store.now_ms() >= deadline_ms:
                return await self.reload(ref, deadline_ms)
            with suppress(TimeoutError):
                async with asyncio.timeout((deadline_ms - self._store.now_ms()) / 1000):
                    await loading.wait()

    async def reload(self, ref: TableRef, deadline_ms: float) -> OpenTable:
        """Return the current definition. Raises UnknownTable."""
        loaded = self._loading[ref.name] = asyncio.Event()
        try:
            table = await self._load(ref.name, deadline_ms)
        finally:
            if self._loading.get(ref.name) is loaded:
                del self._loading[ref.name]
            loaded.set()
        if ref.id not in (None, table.id):
            raise UnknownTable(f"the table {ref.name} was dropped and created again; reopen it")
        return table

    async def run[T](
        self, ref: TableRef, deadline_ms: float, operation: Callable[[OpenTable], Awaitable[T]]
    ) -> T:
        """Run an operation, and again if the cached table turns out to have been replaced."""
        table = await self.open(ref, deadline_ms)
        try:
            return await operation(table)
        except UnknownTable:
            self.forget(ref.name)
        return await operation(await self.open(ref, deadline_ms))

    async def locate(self, address: Address, deadline_ms: float) -> ItemLocation:
        """Raises UnknownTable only if the table is gone for good."""
        table = await self.open(TableRef(address.table, address.table_id), deadline_ms)
        return ItemLocation(table, address.key, Slot(table.items, address.key, address.sort_key))

    def forget(self, name: str) -> None:
        self._open.pop(name, None)

    def expire_unless(self, name: str, current: Definition | None) -> None:
        """End the lease on a cached definition that differs from the current one."""
        table = self._open.get(name)
        if table is not None and table.definition != current:
            table.valid_until_ms = table.renewed_until_ms = 0.0
            table.expirations += 1

    async def find_shared(self, name: str) -> int:
        """Return the id of one of the shared tables. Raises UnknownTable."""
        id = await self._store.find_table(name)
        if id is None:
            raise UnknownTable(f"the table {name} is missing; creating a table restores it")
        return id

    async def read(self, name: str, deadline_ms: float) -> Definition | None:
        """Return the current entry, even that of a deleted table."""
        check_name(name)
        catalog = await self._store.find_table(layout.CATALOG, deadline_ms=deadline_ms)
        if catalog is None:
            if await self._store.is_cluster_restoring():
                raise Failure(Code.NOT_SERVING, "the cluster is being restored; retry").error()
            return None
        stored = await self._read_once_reset(
            Slot(catalog, layout.build_shared_key(name)), deadline_ms
        )
        if self._store.is_superseded():  # learned from this read; refuse before anything is written
            raise SUPERSEDED.error()
        return _decode(stored.payload)

    def is_torn(self, slot: Slot, entry: Stored) -> bool:
        """Return whether an entry was last written before a torn rewind (`upkeep.rewind`)."""
        name = slot.key[:-1].decode(errors="replace")
        return entry.version == self._store.rewinds.find_reset_floor(name)

    async def _read_once_reset(self, slot: Slot, deadline_ms: float) -> Stored:
        while self.is_torn(slot, stored := await self._store.read(slot, deadline_ms)):
            if self._store.now_ms() + 2 * RESET_POLL_MS >= deadline_ms:
                raise _TORN.error()
            await asyncio.sleep(RESET_POLL_MS / 1000)
        return stored

    async def read_entries(self, segment: Segment, deadline_ms: float) -> list[tuple[Slot, Stored]]:
        """Return the entries as they are stored."""
        catalog = await self._store.find_table(layout.CATALOG, deadline_ms=deadline_ms)
        cursor, found = None, []
        while catalog is not None:
            page = await self._store.read_page(catalog, segment, cursor, PAGE_ITEMS, deadline_ms)
            found += page.entries
            if (cursor := page.cursor) is None:
                break
        return found

    async def read_all(self, deadline_ms: float) -> dict[str, Definition]:
        """Return all entries, sorted by name."""
        found = {
            slot.key[:-1].decode(): unpack(stored.payload or b"", Definition)
            for slot, stored in await self.read_entries(Segment(), deadline_ms)
        }
        for name in self._open.keys() - found.keys() - {COMMITS.name}:
            self.forget(name)
        return dict(sorted(found.items()))

    async def change(
        self, name: str, edit: Callable[[Definition | None], Definition | None], deadline_ms: float
    ) -> Definition | None:
        """Atomically replace an entry with `edit(entry)`, and return that."""
        slot = Slot(await self.find_shared(layout.CATALOG), layout.build_shared_key(name))
        stored = await self._read_once_reset(slot, deadline_ms)
        try:
            while True:
                before = _decode(stored.payload)
                after = edit(before)
                if after == before:
                    return after
                payload = None if after is None else pack(after)
                is_applied, stored = await self._store.swap(
                    slot, payload, stored.version, deadline_ms
                )
                if is_applied:
                    return after
                if self.is_torn(slot, stored):
                    stored = await self._read_once_reset(slot, deadline_ms)
        finally:
            self.expire_unless(name, None)

    async def _load(self, name: str, deadline_ms: float) -> OpenTable:
        if name == COMMITS.name:
            commits = await self.find_shared(layout.COMMITS)
            table = self._open[name] = OpenTable(name, Definition("", "active", 0), commits, 0)
            table.valid_until_ms = float("inf")
            return table
        known = self._open.get(name)
        while True:
            started_ms = self._store.now_ms()
            definition = await self.read(name, deadline_ms)
            if definition is None or definition.state not in self._open_states:
                self.forget(name)
                raise unknown_table(name)
            if known and known.id == definition.id and (known.rows or not definition.indexes):
                break
            # The ids belong to this table only if the catalog still names it afterwards.
            known = await self._bind(name, definition, deadline_ms)
        if known.definition != definition:
            known = OpenTable(name, definition, known.items, known.rows)
        known.valid_until_ms = max(known.valid_until_ms, started_ms + LEASE_MS)
        cached = self._open.get(name)
        if cached is None or cached.valid_until_ms <= known.valid_until_ms:
            self._open[name] = known
            if self._store.has_regions:
                known.used_ms = started_ms
                self._schedule_renewal(known, started_ms)
        return known

    def _schedule_renewal(self, table: OpenTable, started_ms: float) -> None:
        pause_ms = started_ms + RENEWAL_MS - self._store.now_ms()
        renew = partial(self._renew, table, table.expirations)
        self._background.start_later(table.name, max(pause_ms, RENEWAL_MS / 5), renew)

    async def _renew(self, table: OpenTable, expirations: int) -> None:
        """Extend a lease. After a failure, the next request reads the catalog itself."""

        def is_wanted() -> bool:
            return self._open.get(table.name) is table and table.expirations == expirations

        started_ms = self._store.now_ms()
        if not is_wanted() or started_ms > table.used_ms + IDLE_MS:
            return
        definition = await self.read(table.name, started_ms + LEASE_MS)
        if is_wanted() and definition == table.definition:
            table.renewed_until_ms = started_ms + LEASE_MS
            self._schedule_renewal(table, started_ms)
        elif is_wanted():
            await self._load(table.name, started_ms + 2 * LEASE_MS)

    async def _bind(self, name: str, definition: Definition, deadline_ms: float) -> OpenTable:
        find_table = partial(self._store.find_table, deadline_ms=deadline_ms)
        items = await find_table(layout.name_items(name), refresh=True)
        rows = await find_table(layout.name_rows(name)) if definition.indexes else 0
        if items is None or rows is None:
            current = await self.read(name, deadline_ms)
            if current is None or current.state != "active" or current.id != definition.id:
                raise unknown_table(name)
            missing = layout.name_items(name) if items is None else layout.name_rows(name)
            remedy = f"drop {name} too" if items is None else "drop the indexes and add them again"
            problem = f"no reachable node has {missing}; if it was dropped, {remedy}"
            raise Failure(Code.NOT_SERVING, problem).error()
        return OpenTable(name, definition, items, rows)


def unknown_table(name: str) -> UnknownTable:
    return UnknownTable(
        f"there is no transactional table {name!r}; create it with db.transactions.create_table, "
        "or open another kind with db.table or db.strong"
    )


def _decode(payload: bytes | None) -> Definition | None:
    return None if payload is None else unpack(payload, Definition)
