"""`memoize` and its keys. `test_same_verbs.py` has it on each kind of table."""

import subprocess
import sys
from collections import OrderedDict, namedtuple
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import IntEnum
from itertools import count
from pathlib import PurePath
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from dynamo_client import Client, InvalidRequest, sync
from dynamo_client._requests.call_keys import CallKeys
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]

Pair, Size = namedtuple("Pair", "a b"), IntEnum("Size", "SMALL")


@dataclass
class Point:
    a: Any
    b: Any


@pytest.fixture(scope="module")
def cluster() -> Iterator[ThreadedCluster]:
    with ThreadedCluster(1) as cluster:
        yield cluster


def search(*terms: Any, page: Any = 1, **filters: Any) -> None:
    """Only its signature matters."""


def test_arguments_that_differ_have_different_keys() -> None:
    noon = datetime(2030, 1, 1, 12)
    values = [
        *(None, "None", 0, 0.0, -0.0, False, 1, 1.0, True, "1", b"1", Size.SMALL, 10**5000),
        *(Decimal(1), Decimal("1.0"), "", (), [], {}, set(), frozenset(), "é", "\\xe9", "\ud800"),
        *((1, 2), [1, 2], Pair(1, 2), Point(1, 2), Point(2, 1), {1, 2}, {1: 2}, {"1": 2}, "1, 2"),
        *([[1], 2], [1, [2]], [(1, 2)], UUID(int=1), str(UUID(int=1)), PurePath("1")),
        *(noon, noon.replace(fold=1), noon.replace(tzinfo=UTC), date(2030, 1, 1), timedelta(1)),
        noon.replace(tzinfo=ZoneInfo("Europe/London")),
    ]
    calls = [((value,), {}) for value in values] + [((), {"a": value}) for value in values]
    calls += [((), {}), ((1, 2), {}), (("a", 1), {}), ((), {"page": True}), ((), {"b": 1})]
    keys = CallKeys(search, None)
    assert len({keys.build(*call) for call in calls}) == len(calls)
    assert keys.build((), {"a": 1, "b": 2}) == keys.build((), {"b": 2, "page": 1, "a": 1})
    (loop := []).append(loop)
    for opaque in object(), [search], OrderedDict(), loop:
        with pytest.raises(InvalidRequest, match="`page`"):
            keys.build((), {"page": opaque})


def test_another_process_builds_the_same_key() -> None:
    call = "CallKeys(statistics.mean, None).build(({*'abcdef'},), {})"
    code = f"import statistics; from {CallKeys.__module__} import CallKeys; print({call})"
    run = [sys.executable, "-c", code]
    assert len({subprocess.check_output(run, env={"PYTHONHASHSEED": seed}) for seed in "12"}) == 1


def test_a_result_is_reused_until_it_expires(cluster: ThreadedCluster) -> None:
    with sync.Client(cluster.seeds) as db:
        cache, calls = db.mapping("results"), []

        @cache.memoize(ttl="1h")
        def find(name: str) -> None:
            calls.append(name)
            if name == "missing":
                raise LookupError

        assert (find("ann"), find(name="ann"), find.__name__) == (None, None, "find")
        for _ in range(2):
            with pytest.raises(LookupError):
                find("missing")
        cluster.advance_clock("2h")
        find("ann")
        assert calls == ["ann", "missing", "missing", "ann"]


def test_functions_share_entries_only_by_name(cluster: ThreadedCluster) -> None:
    with sync.connect(cluster.seeds) as db:
        cache = db.mapping("results")

        def build(factor: int, name: str | None) -> Any:
            @cache.memoize(60, name=name)
            def scale(number: int) -> int:
                return factor * number

            return scale

        assert [build(factor, name)(1) for name in (None, "") for factor in (2, 3)] == [2, 3] * 2
        assert [build(factor, "scale")(1) for factor in (2, 3)] == [2, 2]


async def test_an_async_function_and_misuse(cluster: ThreadedCluster) -> None:
    async with Client(cluster.seeds) as db:
        cache, numbers = db.mapping("results"), count()

        async def draw() -> int:
            return next(numbers)

        cached = cache.memoize(timedelta(minutes=1))(draw)
        assert [await cached(), await cached()] == [0, 0]
        with pytest.raises(InvalidRequest, match="an async function"):
            cache.memoize(60)(search)
        with pytest.raises(InvalidRequest, match="a plain function"):
            sync.Client(cluster.seeds).mapping("results").memoize(60)(draw)
        for ttl in draw, None, 0, "keep":
            with pytest.raises(InvalidRequest, match="ttl"):
                cache.memoize(ttl)
