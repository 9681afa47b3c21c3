"""`peers --failover`: its counts on a faulty fake, and each real store under each fault."""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from dynamo_bench.harness.network.namespaces import can_create_namespaces
from dynamo_bench.performance.other_stores.failover import comparison, report
from dynamo_bench.performance.other_stores.failover.stores import FailoverStore


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
async def test_failed_and_lost_writes_are_counted(
    hangs: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "LEAD_S", "TAIL_S", "DEADLINE_S":
        monkeypatch.setattr(comparison, name, 0.1)
    items: dict[bytes, bytes] = {}
    dropped, refused = list[bytes](), list[bytes]()

    async def put(key: bytes, value: bytes) -> None:
        if dropped:
            refused.append(key)
            if hangs:
                await asyncio.Event().wait()
            raise ConnectionError
        items[key] = value

    async def get(key: bytes) -> bytes | None:
        return items.get(key)

    @contextmanager
    def fail_for_good() -> Iterator[None]:
        dropped.extend(items.popitem()[0] for _ in range(2))
        yield

    async def time_out(key: bytes) -> None:
        raise TimeoutError

    store = FailoverStore("fake", "", [], "", put, get, {"good": get, "bad": time_out})
    found = await comparison.write_through(store, fail_for_good(), comparison.FailoverPlan(0.2, 8))
    assert (found.lost, found.failed) == (2, len(refused))
    assert found.longest_pause_ms >= 150, "a pause that never ends counts"
    assert found.everyday["good"].failed == 0 < found.everyday["bad"].failed


def test_rounds_give_the_median_pause_and_every_loss() -> None:
    store, results = FailoverStore("fake", "", [], "", None, None), []
    for lost, put_ms, get_ms, lock_ms in (0, 30, 900, 50), (1, 400, 5, 60), (0, 20, 6, 70):
        calls = {
            "get": comparison.CallOutcomes(lost, get_ms),
            "lock": comparison.CallOutcomes(0, lock_ms),
        }
        outcomes = comparison.WriteOutcomes(10, 0, 0, lost, put_ms, calls)
        results.append(comparison.FailoverResult("kill", store, outcomes))
    writes, slowest, _ = report.build_tables(report.combine_rounds(results))
    assert writes.rows == [["kill", "fake", 30, 0, 0, 1, 30]]
    assert slowest.rows == [("kill", "lock", 60, 1)]


@pytest.mark.integration
@pytest.mark.long
@pytest.mark.external
@pytest.mark.exclusive
@pytest.mark.parametrize("store", ["dynamo-kv", "strong", "redis", "etcd"])
def test_each_store_is_measured_under_each_fault(store: str) -> None:
    if not (can_create_namespaces() and shutil.which("redis-server") and shutil.which("etcd")):
        pytest.skip("this needs root, iproute2, redis-server and etcd")
    pytest.importorskip("aetcd")
    program = Path(sys.executable).with_name("dynamo-bench")
    command = [program, "peers", "--failover", "--only", store, "--seconds", "2", "--json"]
    command += ["--rounds", "1"]
    document = json.loads(
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=300).stdout
    )
    assert document["absent"] == {}
    assert [row["fault"] for row in document["failover"]] == [*comparison.FAULTS]
    for row in document["failover"]:
        assert row["acknowledged"] > 0
        assert row["lost"] == 0 or store == "redis"
