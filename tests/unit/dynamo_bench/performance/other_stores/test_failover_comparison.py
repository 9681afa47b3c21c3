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
from dynamo_bench.performance.other_stores.failover import comparison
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

    store = FailoverStore("fake", "", [], "", put, get)
    found = await comparison.write_through(store, fail_for_good(), comparison.FailoverPlan(0.2, 8))
    assert (found.lost, found.failed) == (2, len(refused))
    assert found.longest_pause_ms >= 150, "a pause that never ends counts"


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
    document = json.loads(
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=300).stdout
    )
    assert document["absent"] == {}
    assert [row["fault"] for row in document["failover"]] == [*comparison.FAULTS]
    for row in document["failover"]:
        assert row["acknowledged"] > 0
        assert row["lost"] == 0 or store == "redis"
