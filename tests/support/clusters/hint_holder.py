"""One node's hint store in isolation, on a memory engine."""

from collections.abc import Hashable

from dynamo.config import TableConfig
from dynamo.errors import CorruptData
from dynamo.messages.events import Send
from dynamo.messages.kv import HINT_PUT, REPLICA_GET, HintPut, ReplicaGet
from dynamo.metrics import Metrics
from dynamo.model.causal_history import NO_GAPS, History
from dynamo.model.keys import item_key
from dynamo.model.types import Actor, Instant, ItemKey, NodeId, PartitionId, Stamp, TableId
from dynamo.records.codec import encode_record
from dynamo.records.record import Record, RetryWindow, Value, operation_id
from dynamo.repair.handoff.hints import HintStore
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member, Ring
from dynamo.storage.memory.engine import MemoryEngine

N1, N2, N3, N10 = (NodeId(name) for name in ("n1", "n2", "n3", "n10"))
TABLE = TableId(1)
ORDER = (N1, N2, N10, N3)
RING = Ring(1, 1 << 16, tuple(Member(n, n, "", 1.0) for n in ORDER), (ORDER,) * (1 << 16), 2)
"""n1 and n2 own every partition; n3 holds the hints."""
NOW = Instant(1000.0, 1_700_000_000_000)


def key_of(name: bytes, partition: int = 3) -> ItemKey:
    return item_key(PartitionId(partition), TABLE, name, b"")


def record_of(actor: str, counter: int, payload: bytes | None = b"v") -> bytes:
    """Encode a record with one write by `actor`."""
    stamp = Stamp(1000 + counter << 16)
    operation = operation_id(stamp, ord(actor[0]), counter)
    value = Value(Actor(actor), counter, stamp, operation, payload)
    values = (value,) if payload is not None else ()
    return encode_record(Record(History({value.actor: counter}, NO_GAPS), 0, {}, values))


class HintHolder:
    """The hint store of n3."""

    def __init__(self, bytes_max: int = 1 << 20) -> None:
        self.store = MemoryEngine()
        self.metrics = Metrics()
        self.bytes_max = bytes_max
        self.refusal: str | None = None
        self.rings = Rings(RING)
        self.tables = {TABLE: TableConfig("cart", TABLE, 2, 1, 2)}
        self._validations = 0
        self.dropped: list[PartitionId] = []
        """The partition of each deleted hint, in order."""
        self.store.refusal = lambda: self.refusal  # type: ignore[method-assign]
        self.hints = self.opened()

    def opened(self) -> HintStore:
        """Open the hint store, as after a restart."""
        window = RetryWindow(64, 10_000)
        return HintStore(
            N3,
            self.rings,
            self.store,
            self.tables,
            window,
            self.bytes_max,
            self.metrics,
            self.dropped.append,
        )

    def keep(
        self, owner: NodeId, key: ItemKey, record: bytes, base: bytes = b"", id: int = 4
    ) -> object:
        """Store a hint; return None on success, or else the refusal or Disconnect."""
        effects = self.hints.keep(N3, HintPut(HINT_PUT, id, key, record, base, owner), 1000.0)
        self.validate()
        if not effects:
            return None
        (effect,) = effects
        return effect.message if isinstance(effect, Send) else effect

    def validate(self) -> None:
        """Check the counts against the store. This is a full scan, so large stores are sampled."""
        self._validations += 1
        if (
            sum(kept.hints for kept in self.hints.kept().values()) < 200
            or self._validations % 100 == 0
        ):
            self.hints.validate()

    def damage(self, place: bytes) -> None:
        """Corrupt a record until it is overwritten."""
        damage(self.store, place)

    def tokens(self) -> list[object]:
        """Sync pending writes and return their tokens."""
        group = self.store.take_group()
        return [] if group is None else [*self.store.synced(group)]

    def ask(self, key: ItemKey, known: bytes | None = None) -> object:
        answer = self.hints.get(N10, ReplicaGet(REPLICA_GET, 7, key, known))
        assert answer is not None, "a non-owner must respond from its hints"
        return answer.message


def damage(store: MemoryEngine, place: bytes) -> None:
    """Emulate a corrupt record as the log engine treats it: reads raise and scans skip it."""
    real_get, real_scan, real_put = store.get, store.scan, store.put
    real_delete, damaged = store.delete, store.damaged_keys
    damaged[place] = None

    def get(key: ItemKey) -> bytes | None:
        if key in damaged:
            raise CorruptData("damaged")
        return real_get(key)

    def scan(
        after: ItemKey, until: ItemKey, limit: int, *, reverse: bool = False
    ) -> list[tuple[ItemKey, bytes]]:
        found = real_scan(after, until, limit + len(damaged), reverse=reverse)
        return [(key, record) for key, record in found if key not in damaged][:limit]

    def put(key: ItemKey, record: bytes, token: Hashable) -> None:
        damaged.pop(key, None)
        real_put(key, record, token)

    def delete(key: ItemKey, token: Hashable) -> None:
        damaged.pop(key, None)
        real_delete(key, token)

    vars(store).update(get=get, scan=scan, put=put, delete=delete)
