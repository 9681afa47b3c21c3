"""Saved Merkle trees are not trusted after the writes of a release that does not keep them."""

import subprocess
from pathlib import Path

import pytest
from processes.past_releases import FIRST_RELEASE, ROOT, python_for

from dynamo.config import TableConfig
from dynamo.model.keys import item_key, register_key
from dynamo.model.types import NodeId, PartitionId, TableId
from dynamo.repair.anti_entropy.register_trees import RegisterTrees
from dynamo.repair.anti_entropy.trees import MerkleStore
from dynamo.ring.joint import Rings
from dynamo.ring.placement import plan
from dynamo.ring.ring import Member
from dynamo.storage import EngineOptions, open_engine
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.catch_up import hash_register
from dynamo.testing.cluster.store import find_stale_trees
from dynamo_bench.harness.releases import extract_release

pytestmark = [pytest.mark.integration, pytest.mark.long]

PARTITIONS, ME = 4, NodeId("n1")
TABLES = (
    TableConfig("table", TableId(1), 1, 1, 1),
    TableConfig("strong", TableId(2), 1, 1, 1, conflict_rule="strong"),
)
KEY, STRONG_KEY = (item_key(PartitionId(1), table.id, b"key", b"") for table in TABLES)
NEW_STATE, OLD_STATE = (Acceptor(accepted=Ballot(1, n, ME), value=b"v").encoded() for n in (1, 2))
OLD_WRITER = """
import sys
from dynamo.storage.opening import open_engine
from dynamo.storage.port import EngineOptions
engine, recovery = open_engine(sys.argv[1], EngineOptions(segment_bytes=1 << 20))
key, before, after = map(bytes.fromhex, sys.argv[3:])
assert not recovery.damaged and engine.get(key) == before
engine.put(key, after, None)
engine.take_group().run()
getattr(engine, sys.argv[2])()
"""


@pytest.mark.parametrize("old_stop", ["close", "close_clean"])
@pytest.mark.parametrize("new_stop", ["close", "close_clean"])
@pytest.mark.parametrize(
    ("release", "old_write"),
    [
        (FIRST_RELEASE, (KEY, b"n" * 40, b"o" * 40)),
        ("6a54a96", (register_key(STRONG_KEY), NEW_STATE, OLD_STATE)),
    ],
    ids=["records", "registers"],
)
def test_trees_are_rebuilt_after_a_rollback(
    tmp_path: Path, release: str, old_write: tuple[bytes, ...], new_stop: str, old_stop: str
) -> None:
    path = str(tmp_path / "store")

    def run_new_release(unbuilt: int, stop: str) -> None:
        engine, _ = open_engine(path, EngineOptions(segment_bytes=1 << 20))
        ring = plan((Member(ME, ME, "", 1.0),), PARTITIONS, 1).ring
        trees = MerkleStore(engine, ring, ME, TABLES)
        registers = RegisterTrees(engine, Rings(ring), ME, TABLES, hash_register)
        assert not find_stale_trees(engine)
        assert (trees if old_write[0] == KEY else registers).unbuilt_count() == unbuilt
        trees.grow()
        registers.grow()
        trees.put(KEY, b"n" * 40, None)
        registers.announce(STRONG_KEY, NEW_STATE)
        engine.put(register_key(STRONG_KEY), NEW_STATE, None)
        while (group := engine.take_group()) is not None:
            group.run()
            engine.synced(group)
        assert not find_stale_trees(engine)
        getattr(engine, stop)()

    run_new_release(PARTITIONS, "close_clean")
    run_new_release(0, new_stop)
    old_python = python_for(extract_release(release, tmp_path, ROOT))
    arguments = path, old_stop, *(each.hex() for each in old_write)
    subprocess.run([*old_python, "-c", OLD_WRITER, *arguments], check=True, cwd=ROOT)
    run_new_release(PARTITIONS, "close_clean")
    run_new_release(0, "close")
