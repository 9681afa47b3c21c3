"""A node's copy of the catalog, kept current at the cost of one read per poll.

The owners of a catalog entry see each write of it, whichever release made it. They add its name to
the *notices*, a register that every node polls. A copy only schedules work: the work itself reads
the catalog. A periodic reload makes up for a notice that was lost with all of its senders.
"""

from collections.abc import Hashable
from typing import NamedTuple

from msgspec import Struct

from dynamo.transactions.engine.background import TIMEOUT_MS
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.storage import layout
from dynamo.transactions.storage.definition import Definition
from dynamo.transactions.storage.envelope import pack, unpack
from dynamo.transactions.storage.port import Slot
from dynamo.transactions.upkeep.replicas import LocalReplicas

NOTICES_MAX = 64
"""Names in the register. A node that has missed more reads the whole catalog."""
RELOAD_MS = 600_000.0
_NOTICES_KEY = layout.build_shared_key("", "notices")


class _Notices(Struct, array_like=True, frozen=True):
    count: int = 0
    """How many there have ever been."""
    latest: tuple[tuple[str, int], ...] = ()
    """(name, version of its entry), oldest first."""


class LocalTable(NamedTuple):
    """An active table that is not being restored."""

    name: str
    definition: Definition
    items: int

    @property
    def ref(self) -> TableRef:
        return TableRef(self.name, self.definition.id)


class Directory:
    def __init__(self, engine: Engine, replicas: LocalReplicas) -> None:
        self._engine, self._store, self._replicas = engine, engine.store, replicas
        self.definitions: dict[str, Definition] = {}
        self.tables: dict[int, LocalTable] = {}
        """By the id of the table that holds the items."""
        self._written: dict[Slot, None] = {}
        self._count, self._reload_ms = 0, float("-inf")
        self._basis: Hashable = None
        """What `tables` was derived from."""

    @property
    def has_news(self) -> bool:
        """Whether entries were written here that the other nodes may not know of."""
        return bool(self._written)

    def record_write(self, entry: Slot) -> None:
        self._written[entry] = None

    def check_entry(self, entry: Slot, payload: bytes | None) -> None:
        """Announce a local entry whose write may have gone unseen, if it differs from this copy."""
        stored = None if payload is None else unpack(payload, Definition)
        if stored != self.definitions.get(entry.key[:-1].decode(errors="replace")):
            self.record_write(entry)

    async def refresh(self) -> bool:
        """Announce the entries written here, and read those announced. True if `tables` is new."""
        catalog = self._engine.catalog
        slot = Slot(await catalog.find_shared(layout.HEADS), _NOTICES_KEY)
        written = [*self._written][:NOTICES_MAX]
        for entry in written:
            del self._written[entry]
        try:
            notices = await self._announce(slot, written)
        except BaseException:
            self._written.update(dict.fromkeys(written))
            raise
        missed, now_ms = notices.count - self._count, self._store.now_ms()
        if now_ms >= self._reload_ms or not 0 <= missed <= len(notices.latest):
            self.definitions = await catalog.read_all(now_ms + 6 * TIMEOUT_MS)
            self._reload_ms = now_ms + self._store.random.uniform(0.75, 1.25) * RELOAD_MS
        elif missed:
            for name in dict(notices.latest[-missed:]):
                if definition := await catalog.read(name, self._store.now_ms() + TIMEOUT_MS):
                    self.definitions[name] = definition
                else:
                    self.definitions.pop(name, None)
        self._count = notices.count
        if self._basis == (basis := (self._count, self._reload_ms, self._replicas.schema)):
            return False
        self._basis = basis
        self.tables = {
            items: LocalTable(name, definition, items)
            for name, definition in self.definitions.items()
            if definition.state == "active"
            and (items := self._replicas.find_table(layout.name_items(name)))
        }
        return True

    async def _announce(self, slot: Slot, written: list[Slot]) -> _Notices:
        """Add the entries' current versions to the notices, and return those."""
        store, news = self._store, []
        for entry in written:
            current = await store.read(entry, store.now_ms() + TIMEOUT_MS, count_deletes=True)
            news.append((entry.key[:-1].decode(errors="replace"), current.version))
        deadline_ms = store.now_ms() + TIMEOUT_MS
        stored = await store.read(slot, deadline_ms)
        while True:
            notices = _Notices() if stored.payload is None else unpack(stored.payload, _Notices)
            added = [each for each in news if each not in notices.latest]
            if not added:
                return notices
            latest = (*notices.latest, *added)[-NOTICES_MAX:]
            payload = pack(_Notices(notices.count + len(added), latest))
            _, stored = await store.swap(slot, payload, stored.version, deadline_ms)
