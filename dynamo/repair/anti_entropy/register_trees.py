"""The Merkle trees of the registers of strong tables (design/repair.md#repair-of-strong-items).

Registers are stored under a prefix. Their trees, and the passes that compare those, use item keys.
"""

from collections.abc import Callable, Collection, Hashable

from dynamo.config import TableConfig
from dynamo.merkle.forest import Forest
from dynamo.model.keys import is_register_key, item_of_register, register_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.ports import Prefetcher, RecordStore
from dynamo.repair.anti_entropy.trees import MerkleTrees
from dynamo.ring.joint import Rings


class RegisterTrees(MerkleTrees):
    """Every writer of a register must call `announce` or `announce_delta` first."""

    def __init__(
        self,
        store: RecordStore,
        rings: Rings,
        me: NodeId,
        tables: tuple[TableConfig, ...],
        hash_register: Callable[[ItemKey, bytes | None], int],
    ) -> None:
        """`tables` are all tables: a revision may add a strong one with any of their placements."""
        super().__init__(RegisterView(store), rings.ring, me, tables, rings.target, hash_register)

    def place(self, table: TableConfig) -> int:
        """Exclude the owners that a resize adds, which may still hold collected values."""
        return table.sides[0]

    def list_copies(self, tables: tuple[TableConfig, ...]) -> dict[TableId, int]:
        return super().list_copies(tuple([table for table in tables if table.is_strong]))


class RegisterView:
    """A store's registers, by item key."""

    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self.forest: Forest = store.register_forest
        self.prefetcher: Prefetcher = _RegisterPrefetcher(store.prefetcher)

    @property
    def damaged_keys(self) -> Collection[bytes]:
        damaged = self._store.damaged_keys
        return [item_of_register(ItemKey(key)) for key in damaged if is_register_key(key)]

    def get(self, key: ItemKey) -> bytes | None:
        return self._store.get(register_key(key))

    def scan(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        rows = self._store.scan(register_key(after), register_key(until), limit, reverse=reverse)
        return [(item_of_register(key), record) for key, record in rows]

    def scan_keys(self, after: ItemKey, until: ItemKey, limit: int) -> list[ItemKey]:
        keys = self._store.scan_keys(register_key(after), register_key(until), limit)
        return [item_of_register(key) for key in keys]

    def recent_keys(self, partition: PartitionId) -> list[ItemKey]:
        return self._store.recent_registers(partition)

    def put_meta(self, name: str, value: bytes, token: Hashable = None) -> None:
        self._store.put_meta(name, value, token)

    def refusal(self) -> str | None:
        return self._store.refusal()


class _RegisterPrefetcher(Prefetcher):
    def __init__(self, prefetcher: Prefetcher) -> None:
        self._prefetcher = prefetcher

    def load_keys(self, keys: tuple[ItemKey, ...]) -> bool:
        return self._prefetcher.load_keys(tuple([register_key(key) for key in keys]))

    def load_range(
        self, after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> bool:
        after, until = register_key(after), register_key(until)
        return self._prefetcher.load_range(after, until, limit, reverse=reverse)

    def load_key_range(self, after: ItemKey, until: ItemKey, limit: int) -> bool:
        return self._prefetcher.load_key_range(register_key(after), register_key(until), limit)
