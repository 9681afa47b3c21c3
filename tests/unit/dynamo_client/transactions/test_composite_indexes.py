"""Indexes whose keys have several fields."""

import operator
from decimal import Decimal

import msgspec
import pytest
from fakes.memory_registers import MemoryCluster, virtually
from hypothesis import given, settings
from hypothesis import strategies as st

from dynamo.codecs.values import MSGPACK, decode_value
from dynamo.errors import InvalidRequest
from dynamo.transactions.engine.background import BackgroundTasks
from dynamo.transactions.engine.catalog import Catalog
from dynamo.transactions.schema import FieldType, TableSpec, normalize_spec
from dynamo.transactions.storage.envelope import pack
from dynamo.transactions.storage.index_rows import GROUP_BYTES
from dynamo_client import CannotDecode, Composite, Field, Index

SORT = Composite(("s", Field("n", "number"), Field("b", "bytes")))
WIDE = Index("wide", Composite(("p", "q")), SORT)
PARTS = {
    "p": st.sampled_from(["a", "a\0\1"]),
    "q": st.sampled_from(["b", "\0\1b"]),
    "s": st.sampled_from(["", "\0", "a", "a\0", "a\1", "\0" * GROUP_BYTES + "a"]),
    "n": st.sampled_from([-10, Decimal("-1.5"), -1, 0, 2, 10]),
    "b": st.sampled_from([b"", b"\0", b"\0\1", b"\xff", b"\xff\0"]),
}
VALUES = st.fixed_dictionaries(PARTS) | st.fixed_dictionaries({}, optional=PARTS)
WRITES = st.lists(st.tuples(st.integers(0, 15), VALUES), min_size=10, max_size=25)
BOUNDS = st.dictionaries(
    st.sampled_from(["gt", "ge", "lt", "le", "prefix"]),
    st.builds(lambda count, *parts: parts[:count], st.integers(1, 3), *map(PARTS.get, "snb")),
    max_size=2,
)


def get_sort_key(value):
    return value["s"], value["n"], value["b"]


def is_within(key, name, bound):
    if name != "prefix":
        return getattr(operator, name)(key[: len(bound)], bound)
    if len(bound) == 2:  # a number is only a prefix of itself
        return key[:2] == bound
    return key[: len(bound) - 1] == bound[:-1] and key[len(bound) - 1].startswith(bound[-1])


async def create(*indexes):
    cluster = MemoryCluster()
    client = cluster.connect()
    table = client.table(await client.create_table("t", indexes=indexes))
    return cluster.stores[client], client, table


@pytest.mark.slow
@settings(max_examples=20)
@given(WRITES, st.integers(0, 25), st.lists(BOUNDS, min_size=4, max_size=4), st.booleans())
def test_queries_give_what_sorted_tuples_give(writes, backfilled, queries, reverse):
    @virtually
    async def check():
        _, client, table = await create()
        for id, value in writes[:backfilled]:
            await table.put(f"k{id}", value)
        await client.create_index("t", WIDE)
        for id, value in writes[backfilled:]:
            await table.put(f"k{id}", value)
        indexed = {
            b"k%d" % id: value for id, value in dict(writes).items() if value.keys() == PARTS.keys()
        }
        scanned = [each.key async for each in table.scan(index="wide")]
        assert sorted(scanned) == sorted(indexed)
        for key in {(value["p"], value["q"]) for value in indexed.values()}:
            for bounds in queries:
                expected = {
                    id: get_sort_key(value)
                    for id, value in indexed.items()
                    if (value["p"], value["q"]) == key
                    and all(is_within(get_sort_key(value), *each) for each in bounds.items())
                }
                found, options = [], {"reverse": reverse, "limit": 2, "after": None, **bounds}
                while True:
                    page = table.query_index("wide", key, **options)
                    found += [each.key async for each in page]
                    if page.cursor is None:
                        break
                    options["after"] = page.cursor
                assert sorted(found) == sorted(expected)
                assert [*map(expected.get, found)] == sorted(expected.values(), reverse=reverse)

    check()


@virtually
async def test_bad_keys_bounds_and_values_are_refused():
    _, _, table = await create(WIDE)
    for key, bounds, named in [
        ("a", {}, "each of p, q"),
        (["a"], {}, "each of p, q"),
        (["a", 1], {}, "field q"),
        (["a", "b"], {"ge": "s"}, "first of s, n, b"),
        (["a", "b"], {"ge": []}, "first of s, n, b"),
        (["a", "b"], {"ge": ["s", "x"]}, "field n"),
    ]:
        with pytest.raises(InvalidRequest, match=named):
            await anext(table.query_index("wide", key, **bounds))
    with pytest.raises(InvalidRequest, match="field n"):
        await table.put("k", {"n": "many"})


@pytest.mark.parametrize(
    "fields", [("a",), tuple("abcde"), "ab", ("a", None), Field("a"), (SORT, "a")]
)
def test_a_composite_needs_two_to_four_fields(fields):
    with pytest.raises(InvalidRequest):
        normalize_spec(TableSpec((Index("i", Composite(fields)),)))


class ReleasedIndex(msgspec.Struct):
    """`IndexDefinition` in release 0.2.0, which ignores unknown fields."""

    id: int
    generation: int
    name: str
    partition: tuple[tuple[str, ...], FieldType, int | None] | None
    sort: tuple[tuple[str, ...], FieldType, int | None] | None


@virtually
async def test_the_last_release_lists_and_keeps_such_a_table_but_cannot_open_it():
    store, client, _ = await create(Index("plain", "p", "s"), WIDE)
    catalog = Catalog(store, BackgroundTasks())
    entry = await catalog.read("t", store.now_ms() + 1000)
    for stored in map(pack, entry.indexes):
        assert pack(msgspec.msgpack.decode(stored, type=ReleasedIndex)) == stored
    with pytest.raises(CannotDecode):  # as in its `Definition.describe`
        decode_value(MSGPACK, entry.metadata)
    await client.drop_index("t", "wide")
    assert decode_value(MSGPACK, (await catalog.read("t", store.now_ms() + 1000)).metadata) is None
