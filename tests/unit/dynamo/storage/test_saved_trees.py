"""The Merkle trees survive restarts of the real engine, and are never restored stale."""

from pathlib import Path

import pytest
from engine_history import WEIGHTS, History
from plugins.compiled_build import patches_core

from dynamo.config import TableConfig
from dynamo.merkle import forest
from dynamo.merkle.layout import build_layout
from dynamo.merkle.tree import leaf_of
from dynamo.model.keys import item_key, partition_bounds, table_of_key
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId
from dynamo.repair.anti_entropy import trees
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.testing.cluster.store import find_stale_trees

Q = 4
ME = NodeId("n1")
RINGS = [
    plan(tuple(Member(NodeId(f"n{n}"), f"n{n}", "", 1.0) for n in range(1, size + 1)), Q, 3).ring
    for size in (3, 4)
]
TREE_WEIGHTS = {"put": 12, "kill": 4, "grow": 10, "new_epoch": 4, "audit": 6, "recover": 1}


class TreeHistory(History):
    """The engine's model test, with a node's Merkle trees on top."""

    def __init__(self, path: Path, seed: int = 0) -> None:
        super().__init__(path, seed)
        self.factors = {1: 3, 2: 3, 3: 2}
        self.ring = RINGS[0]
        self.lost: list[PartitionId] = []
        self.swept = PartitionId(0), partition_bounds(PartitionId(0))[0]
        self.wrap()

    def put(self) -> None:
        self.store.write(self.draw_writes(), self.trees)

    def delete(self) -> None:
        self.store.write(dict.fromkeys(self._some_keys()[::3]), self.trees)

    def expire(self) -> None:
        self.store.write(dict.fromkeys(self._some_keys()[::3], b"tombstone"), self.trees)

    def drop(self) -> None:
        """Delete some records of dropped tables."""
        keys = [key for key in self._some_keys() if table_of_key(ItemKey(key)) not in self.factors]
        self.store.write(dict.fromkeys(keys), self.trees)

    def recover(self) -> None:
        """Write past the trees, as `dynamo-node recover` does before the next start."""
        self.store.write(dict([self.draw_writes().popitem()]))
        self.wrap()

    def grow(self) -> None:
        for _ in range(self.random.choice((1, 3, 30))):
            self.trees.grow()

    def new_epoch(self) -> None:
        """Create or drop a table, change its N, or change the ring."""
        table = self.random.randint(2, 5)
        self.factors[table] = self.random.randint(0, 3)
        self.factors = {table: n for table, n in self.factors.items() if n}
        self.ring = self.random.choice((self.ring, self.ring, *RINGS))
        self.wrap()

    def audit(self) -> None:
        """Do a step of the sweep."""
        partition, after = self.swept
        rows = self.trees.scan(after, partition_bounds(partition)[1], 10)
        self.trees.audit(partition, after, rows, len(rows) < 10)
        following = PartitionId((partition + 1) % Q)
        self.swept = following, partition_bounds(following)[0]
        if len(rows) == 10:
            self.swept = partition, rows[-1][0]

    def kill(self) -> None:
        super().kill()
        self.wrap()

    def restart(self) -> None:
        super().restart()
        self.wrap()

    def build(self) -> None:
        """Finish the scans and the checkpoint that they ask for."""
        while self.trees.unbuilt_count():
            self.trees.grow()
        self.store.write({})
        self.store.idle(1)

    def draw_writes(self) -> dict[bytes, bytes | None]:
        draw = self.random.randrange
        tables = self.random.choices(list(self.factors), k=30)
        keys = [item_key(PartitionId(draw(Q)), TableId(t), b"%d" % draw(20), b"") for t in tables]
        return {key: self.random.randbytes(self.random.choice((30, 3000))) for key in keys}

    def wrap(self) -> None:
        tables = [TableConfig(f"t{t}", TableId(t), n, 1, 1) for t, n in self.factors.items()]
        self.trees = MerkleStore(self.store.engine, self.ring, ME, tuple(tables))
        self.trees.lost, self.trees.swept = self.lost.append, lambda partition: None


@pytest.fixture
def history(tmp_path: Path) -> TreeHistory:
    """A store whose trees were built by a scan and saved."""
    history = TreeHistory(tmp_path / "store")
    history.put()
    history.build()
    return history


def finish(history: TreeHistory) -> None:
    history.build()
    assert not find_stale_trees(history.store.engine)
    history.store.engine.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 60))]
)
def test_trees_match_model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(trees, "ROWS_MAX", 16)
    history, weights = TreeHistory(tmp_path / "store", seed), WEIGHTS | TREE_WEIGHTS
    for action in history.random.choices(list(weights), list(weights.values()), k=200):
        getattr(history, action)()
        assert not find_stale_trees(history.store.engine), action
        assert not history.lost, "the audit raised a false alarm"
        history.store.write({})
    history.restart()
    finish(history)


@pytest.mark.parametrize("stop", ["kill", "restart"])
@pytest.mark.parametrize("checkpoint_steps", [0, 6])
def test_a_restart_needs_no_scan(history: TreeHistory, stop: str, checkpoint_steps: int) -> None:
    for _ in range(8):
        history.put()
    history.delete()
    for _ in zip(range(checkpoint_steps), history.store.checkpoint_steps(), strict=False):
        history.put()
    getattr(history, stop)()
    assert history.trees.unbuilt_count() == 0
    finish(history)


def test_a_new_table_survives_a_crash_without_a_checkpoint(history: TreeHistory) -> None:
    history.factors[9] = 3
    history.wrap()
    history.trees.grow()
    assert history.trees.unbuilt_count() == 0
    assert not history.store.engine.checkpoint_due()
    history.put()
    history.kill()
    assert history.trees.unbuilt_count() == 0
    finish(history)


@patches_core
@pytest.mark.parametrize("checkpoints", [False, True])
def test_trees_are_rebuilt_after_an_older_release_wrote(
    history: TreeHistory, monkeypatch: pytest.MonkeyPatch, checkpoints: bool
) -> None:
    """That release logs no journal, and its checkpoints leave the snapshot as it is."""
    engine = history.store.engine
    saved, take_journal = engine.get_meta("merkle leaves"), engine.forest.take_journal
    with monkeypatch.context() as patch:
        patch.setattr(engine.forest, "take_journal", lambda: take_journal() and None)
        patch.setattr(engine.forest, "snapshot", lambda _: lambda: saved)
        history.put()
        if checkpoints:
            history.store.checkpoint()
    for _ in range(2):
        history.kill()
        assert history.trees.unbuilt_count() == Q
    finish(history)


def test_replay_tells_apart_the_keys_of_one_leaf(history: TreeHistory) -> None:
    keys = [item_key(PartitionId(1), TableId(1), b"%d" % number, b"") for number in range(5000)]
    first, second, *_ = (key for key in keys if leaf_of(key) == leaf_of(keys[0]))
    for key in (first, first, second, first):
        history.trees.put(key, history.random.randbytes(40), None)
    history.store.write({first: b"a" * 40, second: b"b" * 40}, history.trees)
    history.kill()
    assert history.trees.unbuilt_count() == 0
    finish(history)


def test_replay_keeps_the_writes_of_a_key_on_each_side_of_a_layout_change() -> None:
    partition, table = PartitionId(1), TableId(1)
    key = item_key(partition, table, b"key", b"")
    written, replayed = forest.Forest(on_logged=lambda: None), forest.Forest()
    for deltas in ((1, 2), (4, 8)):
        written.clear(partition)
        written.set_layout(partition, build_layout({table: 3}))
        for delta in deltas:
            written.change(key, delta)
    replayed.replay(written.take_journal(), [key])
    assert replayed.combined_root(partition) == written.combined_root(partition) == 4 ^ 8


def test_many_tables_take_one_journal_entry_and_are_saved_by_a_snapshot() -> None:
    partition, key = PartitionId(1), item_key(PartitionId(1), TableId(1), b"key", b"")
    written, replayed = forest.Forest(on_logged=lambda: None), forest.Forest()
    few = build_layout({TableId(1): 3})
    many = build_layout({TableId(table): 3 for table in range(1, 1001)})
    for layout, delta in (few, 1), (many, 2):
        written.set_layout(partition, layout)
        written.change(key, delta)
    assert written.count_changes() == 4
    replayed.replay(written.take_journal(), [key])
    assert replayed.partitions() == []
    written.finish_scans()
    assert written.wants_snapshot
    replayed.restore(written.snapshot(7)(), 7)
    assert replayed.layout(partition).tables == many.tables
    assert replayed.combined_root(partition) == 1 ^ 2


@patches_core
def test_trees_of_format_1_are_kept_and_the_audit_adds_their_sketches(
    history: TreeHistory, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(forest, "_FORMAT", 1)
        patch.setattr(forest, "_dump_tree", lambda tree: tree[:2])
        history.put()
        history.store.checkpoint()
    history.kill()
    assert history.trees.unbuilt_count() == 0
    assert find_stale_trees(history.store.engine)
    for _ in range(40):
        history.audit()
        history.put()
    assert not history.lost
    finish(history)


def test_the_audit_finds_a_record_that_vanished(history: TreeHistory) -> None:
    key = ItemKey(min(key for key in history.store.model if table_of_key(ItemKey(key)) == 1))
    history.store.engine.close_clean()
    table = LmdbTable(str(history.store.path / "table"))
    table.write([(key, None)], {})
    table.close()
    del history.store.model[key]
    history.store.reopen()
    history.wrap()
    assert find_stale_trees(history.store.engine)
    for _ in range(20):
        history.audit()
    assert history.lost == [key[1]]
    finish(history)


@patches_core
def test_a_snapshot_is_bounded(history: TreeHistory, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(forest, "SAVED_TREES_MAX", 3)
    history.restart()
    assert 0 < history.trees.unbuilt_count() < Q
    finish(history)
