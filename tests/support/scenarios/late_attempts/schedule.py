"""Runs one case: hold the first attempt, retry, make a conflicting call, deliver the attempt.

The client's end of the connection is reset, as a proxy might do, so that it retries long before
its deadline. The node's end stays open, and later receives the client's bytes with their true age.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest
from simulator.simulated_loop import CLIENT, Simulation
from simulator.simulated_service import NodeService

from dynamo.config import SecurityConfig, TableConfig, TlsConfig
from dynamo.membership import upgrade
from dynamo.model.types import TableId
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.network import ACCEPTOR, DIALER, Connection, Messages
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo_client import Database, OutcomeUnknown, Unavailable, connect
from scenarios.late_attempts.names import name_request
from scenarios.late_attempts.stores import Stores

RULES = ("siblings", "lww", "crdt", "strong")
FIVE = ScenarioConfig(
    nodes=5,
    spares=0,
    partitions=8,
    tables=tuple(
        TableConfig(rule, TableId(id), conflict_rule=rule) for id, rule in enumerate(RULES, 1)
    ),
    timing=replace(TIMING, request_timeout_ms=5000),
    wan_ms=2.0,
    limit_ms=20_000.0,
)
"""Each table is named for its conflict rule."""
RESET_MS = 60.0
"""Long enough for a write to be hedged first."""
SETTLE_MS = 100.0


class Site(NamedTuple):
    """What the steps of a case work with."""

    simulation: Simulation
    db: Database
    folder: Path

    async def settle(self) -> None:
        """Wait for messages in flight and, unless a member is away, for background work."""
        cluster = self.simulation.cluster
        await self.simulation.passing(SETTLE_MS)
        if not any(
            each.is_dead or (each.process and each.process.paused) for each in cluster.members()
        ):
            await self.simulation.until(cluster.is_quiet)


Step = Callable[[Site], Awaitable[object]]


class Case(NamedTuple):
    request: str
    """The name of the request to hold back, which `call` must send."""
    call: Step
    conflicts: Mapping[str, Step]
    setup: Sequence[Step] = ()
    variant: str = ""
    shape: ScenarioConfig = FIVE
    earlier: Sequence[Step] = ()
    """Steps for another cluster that runs first, to leave a backup in the folder."""
    protocol: int = PROTOCOL_MAX
    """The cluster's active version at the start."""
    needs_all: bool = False
    """Whether the steps need every member, so that none can be paused."""
    is_per_node: bool = False
    """Whether only the same node can serve the retry."""


class _Hold:
    """Holds back the first request of one name, and whatever follows it on its connection."""

    def __init__(self, simulation: Simulation, request: str, *, pauses: bool) -> None:
        self._simulation, self._request, self._pauses = simulation, request, pauses
        self._connection: Connection | None = None
        self._frames: list[tuple[Messages, float]] = []
        self.node, self.is_repeated_at_node = "", False

    def install(self, patch: pytest.MonkeyPatch) -> None:
        send = Connection.send

        def intercept(link: Connection, side: int, sent: Messages, **options: bool) -> None:
            if link.names[side] == CLIENT and self._request in map(name_request, sent):
                if self._connection is None:
                    self._begin(link)
                elif link is not self._connection and link.names[ACCEPTOR] == self.node:
                    self.is_repeated_at_node = True
            if link is self._connection and side == DIALER:
                self._frames.append((sent, self._simulation.world.now))
            else:
                send(link, side, sent, **options)

        patch.setattr(Connection, "send", intercept)

    def deliver(self) -> None:
        """A paused node handles the request before it learns of anything that it has missed."""
        process = self._simulation.cluster.machines[self.node].process
        assert process.links.source(self._connection) is not None, "the node has closed its end"
        process.paused = False
        for messages, sent_ms in self._frames:
            process.received(self._connection, messages, sent_ms)
        process.resume()

    def _begin(self, connection: Connection) -> None:
        self._connection, self.node = connection, connection.names[ACCEPTOR]
        self._simulation.world.at(RESET_MS, connection._end, DIALER, "connection reset")
        if self._pauses:
            self._simulation.cluster.machines[self.node].pause()


def find_changes(case: Case, conflict: str, folder: Path, *, pauses: bool) -> list[str]:
    """Return what the late attempt changed. With `pauses`, its node misses the other calls."""

    async def scenario(simulation: Simulation, _: Database) -> list[str]:
        patch.setattr(upgrade, "PROTOCOL_MAX", PROTOCOL_MAX)
        stores, hold = Stores(cluster), _Hold(simulation, case.request, pauses=pauses)
        async with AsyncExitStack() as stack:
            seeds = [node.seed for node in cluster.config.nodes[:2]]
            db = await stack.enter_async_context(connect(*seeds, timeout_ms=30_000))
            if case.request.startswith("tx."):
                for node in cluster.machines:
                    await NodeService(simulation, node).start(stack)
                db.transactions.use_nodes()
            site = Site(simulation, db, folder)
            for step in case.setup:
                await step(site)
            await site.settle()
            hold.install(patch)
            await _call_until_done(site, case, hold)
            await case.conflicts[conflict](site)
            await site.settle()
            before = stores.read()
            hold.deliver()
            await site.settle()
            await site.settle()
            return _compare(before, stores.read(), hold.node if pauses else "")

    async def run_earlier(simulation: Simulation, db: Database) -> None:
        for step in case.earlier:
            await step(Site(simulation, db, folder))

    if case.earlier:
        Simulation(0, case.shape).run(run_earlier)
    simulation = Simulation(0, case.shape, begins_ms=case.shape.limit_ms)
    cluster = simulation.cluster
    security = SecurityConfig(tls=TlsConfig(), authorization="required")
    cluster.config = replace(cluster.config, security=security)
    cluster.locate(CLIENT)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(upgrade, "PROTOCOL_MAX", case.protocol)
        return simulation.run(scenario)


async def _call_until_done(site: Site, case: Case, hold: _Hold) -> None:
    """Where the client does not retry by itself, its caller does."""
    while True:
        with suppress(Unavailable, OutcomeUnknown):
            await case.call(site)
            assert hold.node, f"the call sent no {case.request}"
            if hold.is_repeated_at_node or not case.is_per_node:
                return
        await site.simulation.passing(RESET_MS)


def _compare(before: dict, after: dict, paused: str) -> list[str]:
    """The node that was paused may catch up with another one. Nothing else may change."""
    changes = []
    for node in before.keys() & after.keys():
        for key in {*before[node], *after[node]}:
            old, new = before[node].get(key), after[node].get(key)
            others = [each[key] for each in before.values() if key in each]
            if new != old and not (node == paused and new in others):
                changes.append(f"{node}: {key!r} went from {old} to {new}")
    return sorted(changes)
