"""What `tune` learns about a table's load, and what it says that it assumed."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from dynamo.model.types import TableId
from dynamo.operations.load.summary import HotItem, TableLoad
from dynamo.ring.hashing import partition_of, token_of
from dynamo_bench.tuning.live.demand import Demand, build_demand, learn_demand, read_demand
from dynamo_bench.tuning.live.trial import find_unsteady, place_hot_keys
from dynamo_client import RAW, connect
from dynamo_node import LocalCluster

IDLE: dict[str, Any] = dict.fromkeys(TableLoad.__struct_fields__, ()) | {
    "reads_per_s": 0,
    "writes_per_s": 0,
    "queries_per_s": 0,
    "read_share": None,
    "items": None,
}


def build(**fields: Any) -> Demand:
    return build_demand(TableLoad(**IDLE | fields), 60, 1_000_000)


@pytest.mark.slow
async def test_the_nodes_tell_the_mix_sizes_and_skew() -> None:
    async with LocalCluster(1) as cluster, connect(cluster.seeds, timeout_ms=30_000) as db:
        table, demand = db.table("session", RAW), Demand()
        expected = pytest.approx((0.75, 3000, 0.5), rel=0.15)
        async with asyncio.timeout(60):  # the nodes sample, so their estimates improve with time
            while (demand.traffic.read_share, demand.value_bytes, demand.hottest_share) != expected:
                for number in range(100):
                    await table.put(f"k{number}", bytes(3000))
                    for key in (f"k{number}", "k0", "k0"):
                        await table.get(key)
                demand = await learn_demand(db, "session")
        assert demand.source.startswith("Measured")
        assert (await learn_demand(db, "missing")).source.startswith("Assumed")


def test_a_hot_key_does_not_distort_the_sizes() -> None:
    sizes = ((100, 0.9), (10_000, 0.1))
    demand = build(reads_per_s=50, read_share=1.0, value_sizes=sizes, key_shares=(0.3, 0.1))
    assert demand.hottest_share == pytest.approx(0.3)
    assert demand.value_bytes == pytest.approx(1090, rel=0.1)
    assert (demand.traffic.read_share, demand.profile.mix["update"] > 0) == (1, True)


def test_hot_keys_have_their_real_owners_in_every_scratch_table() -> None:
    hot = HotItem(b"alice", b"s", 25, 0.5)
    profile = build(reads_per_s=50, read_share=1.0, key_shares=(0.5,), hottest=(hot,)).profile
    real = TableId(1)
    for scratch in map(TableId, (7, 8)):
        placed = place_hot_keys(profile, real, scratch, 256)
        found = [
            partition_of(token_of(scratch, placed.action("read", at).key), 256) for at in (0, 1)
        ]
        assert found == [partition_of(token_of(real, key), 256) for key in (b"alice", b"item1")]


def test_an_idle_table_names_what_was_assumed() -> None:
    assert "assumed: read share, key skew, value size" in build().describe()
    stored = build(value_sizes=((70, 1.0),))
    assert (stored.value_bytes, "value size" in stored.source) == (70, False)


@pytest.mark.parametrize(
    ("rate", "size", "trial_rate"), [(3, 9, 100), (300, 9, 300), (9e4, 9, 500), (300, 1 << 20, 6)]
)
def test_the_trial_is_bounded_in_requests_and_bytes(
    rate: float, size: int, trial_rate: int
) -> None:
    demand = build(writes_per_s=rate, read_share=0.0, value_sizes=((size, 1.0),))
    assert (demand.choose_trial_rate(), max(demand.profile.sizes) < 1_000_000) == (trial_rate, True)


def test_a_ycsb_file_can_stand_for_the_application(tmp_path: Path) -> None:
    (file := tmp_path / "workload").write_text("readproportion=0.9\nupdateproportion=0.1\n")
    demand = read_demand(file, needs_times=False, needs_profile=True)
    assert (demand.traffic.read_share, demand.value_bytes) == (pytest.approx(0.9), 1000)


def test_a_median_between_two_groups_is_given_as_a_range() -> None:
    split, mostly_near = [16.0] * 48 + [25.0] * 52, [16.0] * 70 + [25.0] * 30
    taken_ms = {"write": split, "read": mostly_near, "local": [0.3, 0.6] * 50, "unused": []}
    assert find_unsteady(taken_ms) == [("write", 16.0, 25.0)]
