"""`peers --outages`: its counts on a faulty fake, and each real store in each outage."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo_bench.performance.other_stores.outages import comparison, report
from dynamo_bench.performance.other_stores.outages.stores import OutageStore, Variant


async def test_only_the_right_value_and_an_acknowledged_write_count(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in "SETTLE_S", "RETRY_PAUSE_S":
        monkeypatch.setattr(comparison, name, 0)
    items: dict[bytes, bytes] = {}
    refusals: dict[bytes, int] = {}

    def begin_outage() -> None:
        missing, changed, late, unavailable = list(items)[:4]
        del items[missing]
        items[changed] = b"another value"
        refusals[late] = comparison.ATTEMPTS - 1
        refusals[unavailable] = sys.maxsize

    async def get(key: bytes) -> bytes | None:
        if refusals.get(key):
            refusals[key] -= 1
            raise ConnectionError
        return items.get(key)

    async def put(key: bytes, value: bytes) -> None:
        items[key] = value

    async def update(key: bytes, value: bytes) -> None:
        await get(key)
        await put(key, value)

    variant = Variant("fake", "", "", put, get, update, put, (ConnectionError,))
    store = OutageStore([variant], [], lambda: get(b""))
    counts = await comparison.count_successes(store, 10, begin_outage)
    assert counts == [comparison.Counts(items=10, reads=7, wrong_reads=2, updates=9, puts=10)]


def test_a_single_failure_is_not_rounded_away() -> None:
    variant = Variant("fake", "", "", None, None, None, None, ())
    counts = comparison.Counts(items=1000, reads=999, wrong_reads=0, updates=0, puts=1000)
    shares, _ = report.build_tables([comparison.OutageResult(2, variant, counts)])
    assert shares.rows == [["fake", None, "99 / 0 / 100", None]]


@pytest.mark.integration
@pytest.mark.long
@pytest.mark.external
@pytest.mark.exclusive
@pytest.mark.parametrize("store", ["dynamo-kv", "redis", "etcd"])
def test_each_store_survives_two_machines_and_loses_something_with_three(store: str) -> None:
    if not (shutil.which("redis-server") and shutil.which("etcd")):
        pytest.skip("this needs redis-server and etcd")
    pytest.importorskip("aetcd")
    program = Path(sys.executable).with_name("dynamo-bench")
    command = [program, "peers", "--outages", "--only", store, "--keys", "100", "--json"]
    document = json.loads(
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=300).stdout
    )
    assert document["absent"] == {}
    rows = [row for row in document["outages"] if row["store"] == document["outages"][0]["store"]]
    assert [row["reads"] == row["updates"] == 100 for row in rows] == [True, True, False]
