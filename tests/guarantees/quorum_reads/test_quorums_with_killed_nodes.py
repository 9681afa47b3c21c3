"""P5 with real processes: R = W = 2 tolerates one failure in three and fails fast on two."""

import asyncio
from collections import Counter
from pathlib import Path
from statistics import median

import pytest
from drivers.verified_load import VerifiedLoad, wait_until_all_serve
from processes.cluster_process import ClusterProcess, until

from dynamo_client import (
    Database,
    OutcomeUnknown,
    QuorumNotReached,
    Table,
    Unavailable,
    connect,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow]

FAIL_FAST_S = 1.0
"""The target is 50 ms; the margin allows for a loaded machine."""
KEYS = [f"key-{number}" for number in range(30)]


@pytest.mark.long
async def test_one_of_three_killed_and_no_request_fails(tmp_path: Path) -> None:
    """Puts and both kinds of get are in flight when the node dies."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        async with (
            VerifiedLoad(cluster.seeds, timeout_ms=5000) as load,
            Readers(cluster.seeds) as readers,
        ):
            await load.progress(200)
            await readers.progress(200)
            cluster.kill("n1")
            await load.progress(300)
            await readers.progress(300)
            await load.stop()
            async with connect(cluster.seeds) as db:
                await load.verify(db)
        assert not load.failures, dict(load.failures)
        print(f"{load.acknowledged} writes, {readers}; n1 was killed, none failed")


@pytest.mark.long
async def test_two_of_three_killed_and_requests_fail_at_once(tmp_path: Path) -> None:
    """Errors carry replica counts and a correct outcome; R = 1 and W = 1 still work."""
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        connect(cluster.seeds) as db,
        connect(cluster.seeds, reads="server") as via_server,
    ):
        await wait_until_all_serve(cluster.seeds, 3)
        cart = db.table("cart")
        for key in KEYS:
            await cart.put(key, "before", w=3)
        cluster.kill("n1", "n3")
        refused, unknown = await _assert_writes_fail(cart)
        await _assert_reads_fail(cart, via_server.table("cart"))
        await _assert_quorum_of_one_works(cart, via_server.table("cart"))
        await cluster.run_by_hand("n1", "n3")
        await wait_until_all_serve(cluster.seeds, 3)
        await until(lambda: _links(db) == 3, "the client is linked again")
        for key in KEYS:
            values = set((await cart.get(key, r=3)).values)  # R + W > N for W=1
            assert "w=1" in values, f"{key}: an acknowledged write is lost"
            assert not values & refused, f"{key}: was not applied, but is there"
            assert values <= {"before", "w=1", *unknown}


async def _assert_writes_fail(cart: Table) -> tuple[set[str], set[str]]:
    """Write each key; return the values reported as not applied, and as unknown."""
    refused, unknown = set(), set()
    latencies_s: list[float] = []
    loop = asyncio.get_running_loop()
    for key in KEYS:
        start_s = loop.time()
        with pytest.raises(Unavailable) as caught:
            await cart.put(key, f"refused {key}")
        latencies_s.append(loop.time() - start_s)
        if isinstance(caught.value, OutcomeUnknown):
            unknown.add(f"refused {key}")
        else:
            assert isinstance(caught.value, QuorumNotReached)
            refused.add(f"refused {key}")
        failure = caught.value.failure
        assert failure.needed == 2, failure
        assert failure.got < 2, failure
        assert {"n1", "n3"} <= {node for node, _ in failure.causes}, failure
    assert max(latencies_s) < FAIL_FAST_S, f"took {max(latencies_s):.3f} s"
    assert len(refused) >= len(KEYS) - 1, "only the first write may be unknown"
    _print_latencies(
        "failing puts", latencies_s, f", {len(refused)} not applied, {len(unknown)} unknown"
    )
    return refused, unknown


async def _assert_reads_fail(*tables: Table) -> None:
    loop = asyncio.get_running_loop()
    for table in tables:
        latencies_s: list[float] = []
        for key in KEYS:
            start_s = loop.time()
            with pytest.raises(QuorumNotReached) as caught:
                await table.get(key)
            latencies_s.append(loop.time() - start_s)
            assert (caught.value.failure.needed, caught.value.failure.got) == (2, 1)
        assert max(latencies_s) < FAIL_FAST_S, f"took {max(latencies_s):.3f} s"
        _print_latencies("failing gets", latencies_s)


async def _assert_quorum_of_one_works(cart: Table, via_server: Table) -> None:
    for key in KEYS:
        item = await cart.get(key, r=1)
        assert "before" in item.values
        assert (await via_server.get(key, r=1)).found
        await cart.put(key, "w=1", item.context, w=1)
        assert "w=1" in (await cart.get(key, r=1)).values


def _print_latencies(what: str, latencies_s: list[float], more: str = "") -> None:
    first, p50, slowest = (
        1000 * s for s in (latencies_s[0], median(latencies_s), max(latencies_s))
    )
    print(f"{what}: first {first:.1f} ms, p50 {p50:.1f} ms, max {slowest:.1f} ms{more}")


def _links(db: Database) -> int:
    assert db._router is not None, "open"
    return sum(peer.link is not None for peer in db._router.links.peers.values())


class Readers:
    """A context manager that runs continuous client- and server-coordinated reads."""

    def __init__(self, seeds: str) -> None:
        self._seeds = seeds
        self.reads: Counter[str] = Counter()
        self.slowest_s = 0.0
        self._stopped = False

    async def __aenter__(self) -> Readers:
        self._group = asyncio.TaskGroup()
        await self._group.__aenter__()
        for kind in ("client", "server"):
            self._group.create_task(self._read(kind))
        return self

    async def __aexit__(self, *error: object) -> None:
        self._stopped = True
        await self._group.__aexit__(*error)

    async def progress(self, reads: int) -> None:
        """Wait for `reads` more reads on each connection."""
        target = {kind: self.reads[kind] + reads for kind in ("client", "server")}
        await until(lambda: self.reads >= Counter(target), f"{reads} reads more")

    async def _read(self, kind: str) -> None:
        """Read until stopped. Any error fails the test."""
        loop = asyncio.get_running_loop()
        async with connect(self._seeds, reads=kind, timeout_ms=5000) as db:
            cart = db.table("cart")
            while not self._stopped:
                start_s = loop.time()
                await cart.get(f"chain-{self.reads[kind] % 8}-0")
                self.slowest_s = max(self.slowest_s, loop.time() - start_s)
                self.reads[kind] += 1

    def __str__(self) -> str:
        return f"{dict(self.reads)} reads, the slowest {1000 * self.slowest_s:.0f} ms"
