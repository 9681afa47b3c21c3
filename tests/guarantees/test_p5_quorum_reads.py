"""P5 with real processes: R=2 and W=2 go on with one of three nodes killed; with two they fail.

Figures are printed, never asserted, but for a generous second where it says "at once".
"""

import asyncio
from collections import Counter
from pathlib import Path
from statistics import median

import pytest
from cluster_process import ClusterProcess, until
from remembering import Remembering, serves_all

from dynamo_client import (
    Database,
    OutcomeUnknown,
    QuorumNotReached,
    Table,
    Unavailable,
    connect,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow]

AT_ONCE_S = 1.0
"""Where the aim is 50 ms; a machine under tests may be slow."""
KEYS = [f"key-{number}" for number in range(30)]


@pytest.mark.long
async def test_one_of_three_killed_and_no_request_fails(tmp_path: Path) -> None:
    """Puts, client-driven and server-driven gets in flight while the node dies, and after."""
    async with ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster:
        async with (
            Remembering(cluster.seeds, timeout_ms=5000) as load,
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
    """With the counts, as `not applied` or `unknown` truthfully; R=1 and W=1 go on."""
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        connect(cluster.seeds) as db,
        connect(cluster.seeds, reads="server") as served,
    ):
        await serves_all(cluster.seeds, 3)
        cart = db.table("cart")
        for key in KEYS:
            await cart.put(key, "before", w=3)
        cluster.kill("n1", "n3")
        refused, unknown = await _writes_that_fail(cart)
        await _reads_that_fail(cart, served.table("cart"))
        await _one_goes_on(cart, served.table("cart"))
        await cluster.run_by_hand("n1", "n3")
        await serves_all(cluster.seeds, 3)
        await until(lambda: _links(db) == 3, "the client is linked again")
        for key in KEYS:
            values = set((await cart.get(key, r=3)).values)  # R + W > N for W=1
            assert "w=1" in values, f"{key}: an acknowledged write is lost"
            assert not values & refused, f"{key}: was not applied, but is there"
            assert values <= {"before", "w=1", *unknown}


async def _writes_that_fail(cart: Table) -> tuple[set[str], set[str]]:
    """All keys, one after the other: (values not applied, values unknown)."""
    refused, unknown = set(), set()
    took: list[float] = []
    loop = asyncio.get_running_loop()
    for key in KEYS:
        began = loop.time()
        with pytest.raises(Unavailable) as caught:
            await cart.put(key, f"refused {key}")
        took.append(loop.time() - began)
        if isinstance(caught.value, OutcomeUnknown):
            unknown.add(f"refused {key}")
        else:
            assert isinstance(caught.value, QuorumNotReached)
            refused.add(f"refused {key}")
        failure = caught.value.failure
        assert failure.needed == 2, failure
        assert failure.got < 2, failure
        assert {"n1", "n3"} <= {node for node, _ in failure.causes}, failure
    assert max(took) < AT_ONCE_S, f"took {max(took):.3f} s"
    assert len(refused) >= len(KEYS) - 1, "once the nodes are known to be gone, nothing is unknown"
    _tell("failing puts", took, f", {len(refused)} not applied, {len(unknown)} unknown")
    return refused, unknown


async def _reads_that_fail(*tables: Table) -> None:
    loop = asyncio.get_running_loop()
    for table in tables:
        took: list[float] = []
        for key in KEYS:
            began = loop.time()
            with pytest.raises(QuorumNotReached) as caught:
                await table.get(key)
            took.append(loop.time() - began)
            assert (caught.value.failure.needed, caught.value.failure.got) == (2, 1)
        assert max(took) < AT_ONCE_S, f"took {max(took):.3f} s"
        _tell("failing gets", took)


async def _one_goes_on(cart: Table, served: Table) -> None:
    for key in KEYS:
        item = await cart.get(key, r=1)
        assert "before" in item.values
        assert (await served.get(key, r=1)).found
        await cart.put(key, "w=1", item.context, w=1)
        assert "w=1" in (await cart.get(key, r=1)).values


def _tell(what: str, took: list[float], more: str = "") -> None:
    first, usual, most = (1000 * s for s in (took[0], median(took), max(took)))
    print(f"{what}: first {first:.1f} ms, p50 {usual:.1f} ms, max {most:.1f} ms{more}")


def _links(db: Database) -> int:
    assert db._router is not None, "open"
    return sum(peer.link is not None for peer in db._router.links.peers.values())


class Readers:
    """Gets without pause over two connections, one of each kind, inside the context."""

    def __init__(self, seeds: str) -> None:
        self._seeds = seeds
        self.reads: Counter[str] = Counter()
        self.slowest_s = 0.0
        self._stopped = False

    async def __aenter__(self) -> "Readers":
        self._group = asyncio.TaskGroup()
        await self._group.__aenter__()
        for kind in ("client", "server"):
            self._group.create_task(self._read(kind))
        return self

    async def __aexit__(self, *error: object) -> None:
        self._stopped = True
        await self._group.__aexit__(*error)

    async def progress(self, reads: int) -> None:
        """Wait until each connection has read so often more."""
        wanted = {kind: self.reads[kind] + reads for kind in ("client", "server")}
        await until(lambda: self.reads >= Counter(wanted), f"{reads} reads more")

    async def _read(self, kind: str) -> None:
        """A failing read ends the test."""
        loop = asyncio.get_running_loop()
        async with connect(self._seeds, reads=kind, timeout_ms=5000) as db:
            cart = db.table("cart")
            while not self._stopped:
                began = loop.time()
                await cart.get(f"chain-{self.reads[kind] % 8}-0")
                self.slowest_s = max(self.slowest_s, loop.time() - began)
                self.reads[kind] += 1

    def __str__(self) -> str:
        return f"{dict(self.reads)} reads, the slowest {1000 * self.slowest_s:.0f} ms"
