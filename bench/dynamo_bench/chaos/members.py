"""Adds and removes nodes under load and records how much data each change moves.

    dynamo-node run --join ─▶ plan ─▶ dynamo member commit ─▶ all members hold the final ring

Invariant: the number of slots that change owner equals the planner's count, the transfers that the
nodes report, and the lower bound sum(max(0, slots after - slots before)) over all nodes.
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

from dynamo.membership.reconfiguration.plan import Join, Leave, plan_change
from dynamo.model.types import NodeId
from dynamo.ring import Member, Ring
from dynamo.ring.placement import slots_of
from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.chaos.checks.history import DISRUPTION_MARGIN_S
from dynamo_bench.chaos.operator import CommandFailed, Operator
from dynamo_bench.chaos.schedule import Fault
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.nodes import HAS_LEFT, NodeGroup

JOINT, FINAL = 1, 2
"""Epoch offsets of the two phases of a change."""
POLL_S = 0.2
FINAL_S = 60.0
"""Time allowed for all members to adopt the final ring after the command returns."""
HEALTHY_TIMEOUT_S = 30.0
"""Time allowed for all members to become healthy before a change."""
DEAD_S = 4.0
"""Downtime of a node that is killed during a change."""

DuringChange = Callable[[bool], Awaitable[None]]
"""Runs once a change has begun. Its argument is whether a node is killed during that change."""


class MembershipChange(NamedTuple):
    """One join or leave; times are monotonic."""

    what: str
    began: float
    """When a member first reported the new epoch."""
    ended: float
    """When all members held the final ring, or the change failed."""
    planned: int
    """Partition replicas that the plan moves."""
    gained: Mapping[str, int]
    """New slots per node, from comparing the rings."""
    reported: Mapping[str, int]
    """Transfers per node, for the nodes that were polled while transferring."""
    least: int
    """Lower bound on the slots moved."""
    failure: str = ""
    killed: str = ""
    """The node killed during the change, if any."""

    @property
    def moved(self) -> int:
        return sum(self.gained.values())

    @property
    def is_minimal(self) -> bool:
        """Whether the slots moved equal the plan, the reported transfers and the lower bound."""
        copied = all(count == self.gained.get(node, 0) for node, count in self.reported.items())
        return self.moved == self.planned == self.least and copied


class MembershipChanger:
    def __init__(
        self,
        nodes: NodeGroup,
        auditor: Auditor,
        disruptions: list[float],
        during_change: DuringChange | None = None,
    ) -> None:
        """Times at which writes may be retried are appended to `disruptions`."""
        self._nodes, self._auditor, self._disruptions = nodes, auditor, disruptions
        self._operator, self._during_change = (
            Operator(lambda: nodes.seeds, forks=True),
            during_change,
        )
        self.changes: list[MembershipChange] = []

    async def apply_changes(self, fault: Fault) -> None:
        """Run the joins, then the leaves, stopping at the first failure.

        Raises CannotMeasure if a node does not start.
        """
        for name in fault.joining:
            await self._nodes.join(name)
            zone, address = self._nodes.zones[name], self._nodes.seed(name)
            arguments = ("join", name, "--zone", zone, "--address", address)
            request = Join(Member(NodeId(name), name, zone, 1.0))
            if not await self._change(fault, request, arguments, [*self._nodes.names, name]):
                return
            self._nodes.names.append(name)
        for name in fault.leaving:
            after = [member for member in self._nodes.names if member != name]
            if not await self._change(fault, Leave(NodeId(name)), ("leave", name), after):
                return
            await self._nodes.leave(name)
            self._disruptions.append(time.monotonic())

    async def _change(
        self, fault: Fault, request: Join | Leave, arguments: Sequence[str], after: Sequence[str]
    ) -> bool:
        """Plan, commit and await one change; return whether it completed."""
        assert self._auditor.ring is not None, "call refresh_ring first"
        what, before = " ".join(arguments[:2]), self._auditor.ring
        failure, planned = "", 0
        monitor = ChangeMonitor(self._auditor, {*self._nodes.names, *after}, after)
        try:
            await self._wait_healthy()
            monitor.epoch = (before := await self._agreed_ring(self._nodes.names)).epoch
            planned = (await asyncio.to_thread(plan_change, request, before)).copies
            commit = ("commit", *arguments, "--epoch", str(before.epoch), "--wait")
            async with self._disturb(
                fault.node if what == fault.interrupted_change else None, monitor
            ):
                await monitor.during(self._operator.member(*commit))
            new_ring = await self._agreed_ring(after)
        except CommandFailed as error:
            failure, new_ring = str(error), before
        await self._auditor.refresh_ring()
        self._disruptions += monitor.disruptions
        change = MembershipChange(
            what=what,
            began=monitor.began,
            ended=time.monotonic(),
            planned=planned,
            gained=count_gains(before, new_ring),
            reported=monitor.reported,
            least=count_minimum_moves(before, new_ring),
            failure=failure,
            killed=monitor.killed,
        )
        self.changes.append(change)
        return not failure

    @asynccontextmanager
    async def _disturb(self, victim: str | None, monitor: ChangeMonitor) -> AsyncIterator[None]:
        """Once the change starts, kill the victim and run `during_change`; on exit, await both."""

        async def disturb() -> None:
            await monitor.has_begun.wait()
            await asyncio.gather(
                *([self._kill(victim, monitor)] if victim else []),
                *([self._during_change(victim is not None)] if self._during_change else []),
            )

        disturbing = asyncio.create_task(disturb())
        try:
            yield
        finally:
            if not monitor.has_begun.is_set():
                disturbing.cancel()
            with suppress(asyncio.CancelledError):
                await disturbing

    async def _kill(self, name: str, monitor: ChangeMonitor) -> None:
        await self._nodes.by_name[name].kill()
        self._disruptions.append(time.monotonic())
        await monitor.note_kill(name)
        await asyncio.sleep(DEAD_S)
        try:
            await self._nodes.by_name[name].start()
        except CannotMeasure:
            if await self._nodes.by_name[name].stop() != HAS_LEFT:  # A leave can end without it.
                raise
        self._disruptions.append(time.monotonic())

    async def _wait_healthy(self) -> None:
        until = time.monotonic() + HEALTHY_TIMEOUT_S
        while not await self._nodes.are_healthy():
            if time.monotonic() > until:
                raise CommandFailed(f"a member is still unhealthy after {HEALTHY_TIMEOUT_S:g} s")
            await asyncio.sleep(POLL_S)

    async def _agreed_ring(self, members: Sequence[str]) -> Ring:
        """Return the ring that all members hold. Raises CommandFailed if they disagree."""
        rings = [await self._auditor.ring_at(name) for name in members]
        by_digest = {ring.digest(): ring for ring in rings if ring is not None}
        if len(by_digest) != 1 or None in rings:
            reported = ", ".join(
                f"{name}: {'nothing' if ring is None else f'epoch {ring.epoch}'}"
                for name, ring in zip(members, rings, strict=True)
            )
            raise CommandFailed(f"the members disagree on the ring: {reported}")
        return by_digest.popitem()[1]


class ChangeMonitor:
    """Polls the status of all nodes during a membership change."""

    def __init__(self, auditor: Auditor, nodes: Iterable[str], after: Sequence[str]) -> None:
        """`after` lists the members once the change is complete."""
        self._auditor, self._nodes, self._after = auditor, list(nodes), after
        self._epochs: dict[str, int] = {}
        self._polled_at = self.began = time.monotonic()
        self.epoch = 0
        """The epoch before the change."""
        self.disruptions: list[float] = []
        """Times that cover each observed epoch switch."""
        self.reported: dict[str, int] = {}
        self.has_begun = asyncio.Event()
        self.killed = ""

    async def during(self, command: Coroutine[Any, Any, object]) -> None:
        """Poll until `command` is done and all members hold the final ring."""
        task = asyncio.create_task(command)
        try:
            while not task.done():
                await self._poll()
            await task
            until = time.monotonic() + FINAL_S
            while not await self._poll():
                if time.monotonic() > until:
                    raise CommandFailed(f"not every member held the final ring {FINAL_S:g} s later")
        finally:
            task.cancel()

    async def note_kill(self, name: str) -> None:
        """Record the kill only if no node has reached the final ring yet."""
        statuses = await self._fetch_statuses([node for node in self._nodes if node != name])
        if max(map(_epoch, statuses.values())) < self.epoch + FINAL:
            self.killed = name

    async def _poll(self) -> bool:
        """Poll once; return whether the change is complete on all members."""
        statuses = await self._fetch_statuses(self._nodes)
        epochs = {node: _epoch(status) for node, status in statuses.items()}
        now = time.monotonic()
        if self._epochs and epochs != self._epochs:
            self.disruptions += cover_interval(self._polled_at, now)
        if max(self._epochs.values(), default=0) <= self.epoch < max(epochs.values()):
            self.began = now
            self.has_begun.set()
        self._epochs, self._polled_at = epochs, now
        for node, status in statuses.items():
            if epochs[node] == self.epoch + JOINT and "transfers" in status:
                self.reported[node] = status["transfers"]["of"]
        await asyncio.sleep(POLL_S)
        return all(epochs[node] >= self.epoch + FINAL for node in self._after)

    async def _fetch_statuses(self, nodes: Sequence[str]) -> dict[str, dict[str, Any]]:
        statuses = await asyncio.gather(*(self._auditor.status_at(node) for node in nodes))
        return dict(zip(nodes, statuses, strict=True))


def count_gains(before: Ring, after: Ring) -> dict[str, int]:
    return dict(Counter(move.node for move in after.gains(before, after.n_max)))


def count_minimum_moves(before: Ring, after: Ring) -> int:
    had = slots_of(before, before.n_max)
    has = slots_of(after, after.n_max)
    return sum(max(0, count - had.get(node, 0)) for node, count in has.items())


def cover_interval(since: float, until: float) -> list[float]:
    """Return times DISRUPTION_MARGIN_S apart that cover the interval."""
    count = math.ceil((until - since) / DISRUPTION_MARGIN_S)
    return [*(since + DISRUPTION_MARGIN_S * number for number in range(count)), until]


def _epoch(status: Mapping[str, Any]) -> int:
    """Return the ring epoch, or 0 if the node did not respond."""
    epoch: int = status.get("ring_epoch", 0)
    return epoch
