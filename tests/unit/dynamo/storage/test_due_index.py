"""The due index loses no entry through paging, checkpoints and crashes, and stays small."""

from random import Random

import pytest

from dynamo.due import index as due_index
from dynamo.due.index import EXPIRING_RECORD, PAGE_BYTES_MAX
from dynamo.due.pages import PAGE_PREFIX
from dynamo.due.queue import NEVER_MS, TIME_BYTES, read_time_ms
from dynamo.kernel.due_scan import DueScan, index_row
from dynamo.model.causal_history import History
from dynamo.model.keys import item_key
from dynamo.records.codec import encode_record
from dynamo.records.record import Record, Value, operation_id
from dynamo.storage import engine as engines
from dynamo.storage.engine import LogEngine
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import EngineOptions
from dynamo.storage.table.port import MemoryTable
from dynamo.testing.cluster.disk import SimulatedFiles

OPTIONS = EngineOptions(segment_bytes=256 << 10, disk_reserve_bytes=0)


def key_of(number, table=1):
    return item_key(0, table, b"session-%020d" % number, b"")


def take(index, until_ms):
    """Remove and return the entries up to a time, by key."""
    found = {}
    for prefix, queue in index.queues[EXPIRING_RECORD].items():
        while entries := queue.peek(until_ms, 64, index.page_bytes):
            queue.remove(entries)
            found |= {prefix + entry[TIME_BYTES:]: read_time_ms(entry) for entry in entries}
    return found


class Store:
    def __init__(self):
        self.files, self.table = SimulatedFiles(), MemoryTable()
        self.open()

    def open(self):
        self.engine = LogEngine(self.files, self.table, OPTIONS)
        self.engine.open()
        DueScan(self.engine)
        self.index = self.engine.due_index

    def put(self, key, expires_ms):
        id = operation_id(1, 1, 1)
        value = Value("n1/a", 1, 1, id, b"v")
        data = encode_record(
            Record(History({"n1/a": 1}, {}), 0, {}, (value,), (), {id: expires_ms})
        )
        index_row(self.index, key, data)
        self.engine.put(key, data, None)

    def sync(self):
        while group := self.engine.take_group():
            group.run()
            self.engine.synced(group)

    def begin_checkpoint(self):
        self.sync()
        return self.engine.begin_checkpoint()

    def finish(self, checkpoint):
        for step in checkpoint.slices():
            step()
        self.engine.checkpointed(checkpoint)

    def crash(self):
        self.sync()
        self.files.process_crash()
        self.open()

    def read_pages(self):
        names = [f"{PAGE_PREFIX}{number}" for number in range(self.index.pages.count + 50)]
        return b"".join(self.engine.get_meta(name) or b"" for name in names)


@pytest.mark.compiled
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_every_item_comes_due_across_checkpoints_and_crashes(seed, monkeypatch):
    monkeypatch.setattr(due_index, "PAGE_BYTES_MAX", 256)
    rng, store, expiries, running = Random(seed), Store(), {}, None
    for now_ms in range(1, 150):
        for _ in range(10 if now_ms < 100 else 0):
            key = key_of(rng.getrandbits(60))
            expiries[key] = now_ms + rng.randrange(40)
            store.put(key, expiries[key])
        for key in take(store.index, now_ms):
            assert expiries.pop(key, now_ms) == now_ms
            store.engine.delete(key, None)
        assert min(expiries.values(), default=NEVER_MS) > now_ms
        store.index.pages.empty_obsolete(rng.randrange(4))
        if rng.random() < 0.1:
            running = store.crash()
        elif rng.random() < 0.3:
            running = store.finish(running) if running else store.begin_checkpoint()
    store.engine.close_clean()
    store.open()
    store.index.pages.empty_obsolete(1000)
    assert (store.index.scan_cursor, store.read_pages()) == (None, b"")


@pytest.mark.slow
@pytest.mark.parametrize("spread", [1, 20_000], ids=["one TTL", "mixed TTLs"])
def test_memory_and_page_writes_stay_small(spread):
    index, rng, sizes = MemoryEngine().due_index, Random(0), []
    write = index.pages.write
    index.pages.write = lambda data: sizes.append(len(data)) or write(data)
    for now_ms in range(50_000):
        index.add(EXPIRING_RECORD, now_ms + 10_000 + rng.randrange(spread), key_of(now_ms))
        if now_ms % 20 == 0:
            take(index, now_ms)
    assert len(index.snapshot(0)()) < 4 * PAGE_BYTES_MAX
    # Without merging, mixed TTLs would rewrite a page of 100 entries for each one.
    assert sum(sizes) / (50_000 * len(key_of(0))) < (2 if spread == 1 else 10)


def test_many_queues_share_the_buffers(monkeypatch):
    monkeypatch.setattr(due_index, "BUFFERS_BYTES_MAX", 64 << 10)
    index = MemoryEngine().due_index
    for number in range(5000):
        index.add(EXPIRING_RECORD, number, key_of(number, number % 50))
    assert sum(len(queue.dump()[0]) for queue in index.queues[EXPIRING_RECORD].values()) < 64 << 10
    assert len(take(index, 5000)) == 5000


def test_only_an_earlier_expiry_adds_another_entry():
    index, key = MemoryEngine().due_index, key_of(1)
    index.record_write(key, (EXPIRING_RECORD, 50), (EXPIRING_RECORD, 60))
    assert not take(index, 100)
    index.record_write(key, (EXPIRING_RECORD, 60), (EXPIRING_RECORD, 40))
    assert take(index, 100) == {key: 40}


def test_a_checkpoint_of_an_earlier_release_causes_a_scan():
    store = Store()
    for number in range(500):
        store.put(key_of(number), 5)
    store.finish(store.begin_checkpoint())
    outdated = store.table.meta[f"state {engines.DUE_INDEX}"]
    for number in range(500, 1000):
        store.put(key_of(number), 5)
    store.engine.close_clean()
    store.table.meta[f"state {engines.DUE_INDEX}"] = outdated
    store.open()
    store.index.pages.empty_obsolete(1000)
    assert (store.index.scan_cursor, store.read_pages()) == (b"", b"")


def test_an_erased_table_leaves_no_key():
    store = Store()
    for number in range(1000):
        store.put(key_of(number), number + 1)
    take(store.index, 400)
    assert b"session" in store.read_pages()
    store.engine.forget_keys(lambda key: True)
    assert b"session" not in store.read_pages() + store.index.snapshot(0)()
