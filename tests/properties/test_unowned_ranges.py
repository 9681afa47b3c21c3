"""A search finds exactly the unowned ranges that have rows, whatever the number of empty ones."""

from hypothesis import given
from hypothesis import strategies as st

from dynamo.model.keys import REGISTERS, item_key
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member, Ring
from dynamo.ring.unowned import RangeSearch, UnownedTables
from dynamo.storage.memory.engine import MemoryEngine

NAMES = ("n1", "n2", "n3")
OWNERS = tuple(NAMES[at % 3 :] + NAMES[: at % 3] for at in range(8))
RING = Ring(2, 8, tuple(Member(name, name, "", 1.0) for name in NAMES), OWNERS, 3)
PLACEMENTS = {table: 1 + table % 3 for table in range(2, 1000)}


@given(
    st.sets(st.tuples(st.integers(0, 7), st.integers(1, 8) | st.integers(998, 1001))),
    st.sampled_from([b"", REGISTERS[0]]),
)
def test_a_search_takes_a_seek_for_each_partition_and_occupied_range(occupied, prefix):
    store = MemoryEngine()
    for partition, table in occupied:
        store.put(prefix + item_key(partition, table, b"", b""), b"row", None)
    search = RangeSearch(
        store, range(8), UnownedTables("n1", Rings(RING), PLACEMENTS).list_in, prefix
    )
    results = []
    while search.count_partitions_left():
        results.append(search.seek())
    assert [*filter(None, results)] == [
        (partition, table)
        for partition, table in sorted(occupied)
        if "n1" not in OWNERS[partition][: PLACEMENTS.get(table, 3)]
    ]
    assert len(results) <= RING.partitions + len(occupied)
