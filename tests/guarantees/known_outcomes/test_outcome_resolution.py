"""P8 with real processes: unknown outcomes are resolved correctly once the nodes return.

Each write uses its own key, so a read shows whether it was applied.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from time import monotonic

import pytest
from drivers.scraping import until_metrics
from drivers.verified_load import wait_until_all_serve
from processes.cluster_process import ClusterProcess, until
from timing.polling import pause

from dynamo_client import Database, OutcomeUnknown, Unavailable, connect

pytestmark = [pytest.mark.integration, pytest.mark.slow]

WRITES = 40
IDLE_TIMEOUT_MS = 20_000
"""Long enough that paused nodes keep their links during a test."""
BUSY_S = 1.0
"""A margin: transit time is relative to a link's fastest frame, which may be slow under load."""


@dataclass
class WriteLog:
    """The results that writers received, by key. Each value equals its key."""

    applied: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    unknown: dict[str, str] = field(default_factory=dict)
    """Key to operation id."""
    outcomes: set[str] = field(default_factory=set)
    """The `outcome` fields of the rejections."""

    async def write(self, db: Database, key: str, timeout_ms: float) -> None:
        """Run a blind put and record its result."""
        try:
            await db.table("cart").put(key, key, timeout_ms=timeout_ms)
        except OutcomeUnknown as error:
            self.unknown[key] = error.operation_id
        except Unavailable as error:
            self.refused.append(key)
            self.outcomes.add(error.outcome)
        else:
            self.applied.append(key)

    async def write_all(self, db: Database, prefix: str, timeout_ms: float) -> None:
        """Run WRITES concurrent puts."""
        async with asyncio.TaskGroup() as group:
            for number in range(WRITES):
                group.create_task(self.write(db, f"{prefix}-{number}", timeout_ms))

    async def resolve(self, db: Database) -> Counter[str]:
        """Resolve all unknown writes, verify every result by reading, and count the resolutions."""
        outcomes = Counter[str]()
        for key, operation_id in self.unknown.items():
            answer = await _resolve_outcome(db, operation_id)
            await _assert_stored(db, key, answer)
            outcomes[answer] += 1
        for key in self.applied:
            await _assert_stored(db, key, "applied")
        assert self.outcomes <= {"not applied"}
        for key in self.refused:
            await _assert_stored(db, key, "not applied")
        return outcomes

    async def assert_stable(self, db: Database) -> None:
        """Query and verify the outcomes again."""
        for key, operation_id in self.unknown.items():
            await _assert_stored(db, key, await _resolve_outcome(db, operation_id))


async def _resolve_outcome(db: Database, operation_id: str) -> str:
    answers = ["unknown"]

    async def ask() -> None:
        while answers[-1] == "unknown":
            try:
                answers.append(await db.outcome(operation_id, timeout_ms=5000))
            except Unavailable:
                await pause()

    async with asyncio.timeout(60):
        await ask()
    return answers[-1]


async def _assert_stored(db: Database, key: str, answer: str) -> None:
    """Read with R = N and compare with the reported outcome."""
    item = await db.table("cart").get(key, r=3, timeout_ms=20_000)
    assert item.values == ([key] if answer == "applied" else []), f"{key}: said to be {answer}"


async def _linked(db: Database, nodes: int) -> None:
    assert db._router is not None, "open"
    peers = db._router.links.peers
    await until(
        lambda: sum(peer.link is not None for peer in peers.values()) == nodes, "client is linked"
    )


@pytest.mark.compiled
async def test_nodes_killed_while_writes_are_in_flight(tmp_path: Path) -> None:
    """Some in-flight writes become durable before the kill and some do not."""
    async with (
        ClusterProcess(tmp_path / "data", 3, "--no-restart") as cluster,
        connect(cluster.seeds) as db,
    ):
        writes = WriteLog()
        for turn, victims in enumerate((("n2", "n3"), ("n1", "n2", "n3"))):
            await _linked(db, 3)
            unknown = len(writes.unknown)
            killed = asyncio.Event()
            load = asyncio.create_task(_write_until_failing(writes, db, f"turn{turn}", killed))
            target = len(writes.applied) + 2 * WRITES
            await until(lambda w=target: len(writes.applied) >= w, "writes are under way")
            cluster.kill(*victims)
            killed.set()
            await load
            assert len(writes.unknown) > unknown, "in-flight writes must be unknown"
            await cluster.run_by_hand(*victims)
            await wait_until_all_serve(cluster.seeds, 3)
        outcomes = await writes.resolve(db)
        await writes.assert_stable(db)
        print(f"killed in flight: {len(writes.unknown)} unknown, then {dict(outcomes)}")


async def _write_until_failing(
    writes: WriteLog, db: Database, prefix: str, killed: asyncio.Event
) -> None:
    """Run WRITES writers continuously until the nodes are killed and a write has failed."""

    async def write(writer: int) -> None:
        number = 0
        failed = len(writes.unknown) + len(writes.refused)
        while not killed.is_set() or len(writes.unknown) + len(writes.refused) == failed:
            number += 1
            await writes.write(db, f"{prefix}-{writer}-{number}", 600)

    async with asyncio.TaskGroup() as group:
        for writer in range(WRITES):
            group.create_task(write(writer))


@pytest.mark.long
async def test_writes_with_two_nodes_paused_resolve_as_applied(tmp_path: Path) -> None:
    """The third node stores each write but cannot reach a quorum."""
    async with (
        ClusterProcess(tmp_path / "data", idle_timeout_ms=IDLE_TIMEOUT_MS) as cluster,
        connect(cluster.seeds) as db,
    ):
        writes = WriteLog()
        await cluster.freeze("n2", "n3")
        await writes.write_all(db, "still", 2000)  # time to fail over from both paused nodes
        assert len(writes.unknown) == WRITES
        operation_id = next(iter(writes.unknown.values()))
        assert await db.outcome(operation_id, timeout_ms=500) == "unknown"
        cluster.thaw("n2", "n3")
        outcomes = await writes.resolve(db)
        await writes.assert_stable(db)
        assert outcomes == {"applied": WRITES}
        print(f"two nodes paused: {len(writes.unknown)} unknown, then {dict(outcomes)}")


@pytest.mark.long
async def test_unreceived_write_is_fenced(tmp_path: Path) -> None:
    """All nodes are paused and then killed with the writes still in their sockets."""
    async with (
        ClusterProcess(tmp_path / "data", idle_timeout_ms=IDLE_TIMEOUT_MS) as cluster,
        connect(cluster.seeds) as db,
    ):
        writes = WriteLog()
        await cluster.freeze("n1", "n2", "n3")
        await writes.write_all(db, "never", 600)
        assert len(writes.unknown) == WRITES
        killed = cluster.kill("n1", "n2", "n3")
        await cluster.until_serving(not_by=killed)
        await wait_until_all_serve(cluster.seeds, 3)
        outcomes = await writes.resolve(db)
        await writes.assert_stable(db)
        assert outcomes == {"not applied": WRITES}


async def test_resumed_coordinator_rejects_expired_writes(
    tmp_path: Path,
) -> None:
    async with (
        ClusterProcess(tmp_path / "data", idle_timeout_ms=IDLE_TIMEOUT_MS) as cluster,
        connect(cluster.seeds) as db,
    ):
        writes = WriteLog()
        await _linked(db, 3)
        await writes.write_all(db, "before", 10_000)  # Calibrates n1's transit-time estimate.
        assert not writes.unknown
        await cluster.freeze(*cluster.names)  # A running node could apply a write that times out.
        await writes.write_all(db, "race", 200)  # n1 coordinates about a third of these.
        assert len(writes.unknown) == WRITES
        late = monotonic() + BUSY_S
        await until(lambda: monotonic() > late, "the deadlines are well past")
        cluster.thaw(*cluster.names)
        outcomes = await writes.resolve(db)
        await writes.assert_stable(db)
        assert outcomes == {"not applied": len(writes.unknown)}
        found = await until_metrics(
            cluster.port,
            lambda found: found["dynamo_deadline_exceeded_total"] > 0,
            "n1 refuses them",
        )
        print(f"{len(writes.unknown)} unknown, {found['dynamo_deadline_exceeded_total']:.0f} late")
