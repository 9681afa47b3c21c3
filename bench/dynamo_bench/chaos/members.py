"""Members come and go under load, as an operator orders it, and what every change moved.

    dynamo-node run --join ─▶ plan ─▶ dynamo member commit ─▶ every member holds the final ring ─▶ …
                                   └▶ kill -9 ─▶ start        who leaves: ─▶ SIGTERM

Law:  moved = slots that the ring after a change gives to nodes that had them not before
            = what the planner (`dynamo member plan`) makes of the ring before
            = what those nodes say, while it is under way, that they copy
            = sum over nodes of max(0, slots after - slots before), which no other way to the same
              shares can be below
"""

import asyncio
import math
import time
from collections import Counter
from collections.abc import AsyncIterator, Coroutine, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

from dynamo.membership.reconfiguration.plan import Join, Leave, plan_of
from dynamo.model.types import NodeId
from dynamo.ring import Member, Ring
from dynamo.ring.placement import slots_of
from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.chaos.checks.history import MOMENT_S
from dynamo_bench.chaos.nodes import Nodes
from dynamo_bench.chaos.operator import Operator, Refused
from dynamo_bench.chaos.schedule import Fault

JOINT, FINAL = 1, 2
"""The epochs of a change, counted from the one before."""
LOOK_S = 0.2
FINAL_S = 60.0
"""How long after the command has returned a member may take to hold the final ring."""
WHOLE_S = 30.0
"""How long a change waits for all members to serve all they own after the last."""
DEAD_S = 4.0
"""How long who is killed amid a change is away."""


class Change(NamedTuple):
    """One change of members as it went; times are monotonic."""

    what: str
    began: float
    """When the first member was seen to know of it."""
    ended: float
    """When every member held the final ring, or it was given up."""
    planned: int
    """Copies of a partition that were to move."""
    gained: Mapping[str, int]
    """Slots that each node has and had not, by the rings before and after."""
    told: Mapping[str, int]
    """Copies that each node said it had to make, of those that were seen while they did."""
    least: int
    """No way to the same shares moves fewer."""
    failure: str = ""
    """Why it did not come to its end."""
    killed: str = ""
    """Who was killed while it was under way; empty: nobody."""

    @property
    def moved(self) -> int:
        """Slots that changed hands."""
        return sum(self.gained.values())

    @property
    def is_least(self) -> bool:
        """Whether just what was planned has moved, nobody copied anything else, and no other way
        would have been cheaper."""
        copied = all(count == self.gained.get(node, 0) for node, count in self.told.items())
        return self.moved == self.planned == self.least and copied


class Members:
    """Who brings nodes in and takes nodes out."""

    def __init__(self, nodes: Nodes, auditor: Auditor, moments: list[float]) -> None:
        """`moments`: where it is noted when writes under way may be sent again."""
        self._nodes, self._auditor, self._moments = nodes, auditor, moments
        self._operator = Operator(lambda: nodes.seeds)
        self.changes: list[Change] = []

    async def walk(self, fault: Fault) -> None:
        """All join, then some leave, one after the other; it ends with the first that fails.

        Raises CannotMeasure if a node does not start.
        """
        for name in fault.joining:
            await self._nodes.join(name)
            zone, address = self._nodes.zones[name], self._nodes.seed(name)
            words = ("join", name, "--zone", zone, "--address", address)
            wish = Join(Member(NodeId(name), name, zone, 1.0))
            if not await self._change(fault, wish, words, [*self._nodes.names, name]):
                return
            self._nodes.names.append(name)
        for name in fault.leaving:
            after = [member for member in self._nodes.names if member != name]
            if not await self._change(fault, Leave(NodeId(name)), ("leave", name), after):
                return
            await self._nodes.leave(name)
            self._moments.append(time.monotonic())

    async def _change(
        self, fault: Fault, wish: Join | Leave, words: Sequence[str], after: Sequence[str]
    ) -> bool:
        """Plan it, order it, see it through; whether it came to its end."""
        assert self._auditor.ring is not None, "learned at the start"
        what, before = " ".join(words[:2]), self._auditor.ring
        failure, planned = "", 0
        look = Look(self._auditor, {*self._nodes.names, *after}, after)
        try:
            await self._whole()
            look.epoch = (before := await self._ring(self._nodes.names)).epoch
            planned = (await asyncio.to_thread(plan_of, wish, before)).copies
            commit = ("commit", *words, "--epoch", str(before.epoch), "--wait")
            async with self._killed(fault.node if what == fault.struck else None, look):
                await look.during(self._operator.member(*commit))
            became = await self._ring(after)
        except Refused as refused:
            failure, became = str(refused), before
        await self._auditor.learn()
        self._moments += look.moments
        made = Change(
            *(what, look.began, time.monotonic(), planned),
            *(gained(before, became), look.told, least(before, became), failure),
            look.killed,
        )
        self.changes.append(made)
        return not failure

    @asynccontextmanager
    async def _killed(self, name: str | None, look: "Look") -> AsyncIterator[None]:
        """Inside, the node dies as soon as the change has begun; at the end it is back.

        Raises CannotMeasure if it does not start.
        """
        if name is None:
            yield
            return
        killing = asyncio.create_task(self._kill(name, look))
        try:
            yield
        finally:
            if not look.has_begun.is_set():
                killing.cancel()
            with suppress(asyncio.CancelledError):
                await killing

    async def _kill(self, name: str, look: "Look") -> None:
        await look.has_begun.wait()
        await self._nodes.by_name[name].kill()
        self._moments.append(time.monotonic())
        await look.note_kill(name)
        await asyncio.sleep(DEAD_S)
        await self._nodes.by_name[name].start()
        self._moments.append(time.monotonic())

    async def _whole(self) -> None:
        """Wait until every member serves all it owns. Raises Refused."""
        until = time.monotonic() + WHOLE_S
        while not await self._nodes.are_whole():
            if time.monotonic() > until:
                raise Refused(f"a member did not serve all it owns {WHOLE_S:g} s later")
            await asyncio.sleep(LOOK_S)

    async def _ring(self, members: Sequence[str]) -> Ring:
        """The one that all of them hold. Raises Refused if it is not one."""
        rings = [await self._auditor.ring_at(name) for name in members]
        found = {ring.digest(): ring for ring in rings if ring is not None}
        if len(found) != 1 or None in rings:
            told = ", ".join(
                f"{name}: {'nothing' if ring is None else f'epoch {ring.epoch}'}"
                for name, ring in zip(members, rings, strict=True)
            )
            raise Refused(f"the members do not hold one ring: {told}")
        return found.popitem()[1]


class Look:
    """Looks at all nodes over and over while a change is under way."""

    def __init__(self, auditor: Auditor, nodes: Iterable[str], after: Sequence[str]) -> None:
        """`after`: the members that the change leaves."""
        self._auditor, self._nodes, self._after = auditor, list(nodes), after
        self._epochs: dict[str, int] = {}
        self._looked = self.began = time.monotonic()
        self.epoch = 0
        """The one from which the change begins."""
        self.moments: list[float] = []
        """Between two of them some node went over to another epoch."""
        self.told: dict[str, int] = {}
        self.has_begun = asyncio.Event()
        """Set when the first member is seen to know of the change."""
        self.killed = ""

    async def during(self, order: Coroutine[Any, Any, object]) -> None:
        """Until it is done and every member holds the final ring. Raises Refused."""
        ordering = asyncio.create_task(order)
        try:
            while not ordering.done():
                await self._once()
            await ordering
            until = time.monotonic() + FINAL_S
            while not await self._once():
                if time.monotonic() > until:
                    raise Refused(f"not every member held the final ring {FINAL_S:g} s later")
        finally:
            ordering.cancel()

    async def note_kill(self, name: str) -> None:
        """A node has just been killed: amid the change if nobody holds the final ring even now."""
        statuses = await self._ask([node for node in self._nodes if node != name])
        if max(map(_epoch, statuses.values())) < self.epoch + FINAL:
            self.killed = name

    async def _once(self) -> bool:
        """Look, and rest a little; whether the change is over everywhere."""
        statuses = await self._ask(self._nodes)
        epochs = {node: _epoch(status) for node, status in statuses.items()}
        now = time.monotonic()
        if self._epochs and epochs != self._epochs:
            self.moments += moments(self._looked, now)
        if max(self._epochs.values(), default=0) <= self.epoch < max(epochs.values()):
            self.began = now
            self.has_begun.set()
        self._epochs, self._looked = epochs, now
        for node, status in statuses.items():
            if epochs[node] == self.epoch + JOINT and "transfers" in status:
                self.told[node] = status["transfers"]["of"]
        await asyncio.sleep(LOOK_S)
        return all(epochs[node] >= self.epoch + FINAL for node in self._after)

    async def _ask(self, nodes: Sequence[str]) -> dict[str, dict[str, Any]]:
        said = await asyncio.gather(*(self._auditor.status_at(node) for node in nodes))
        return dict(zip(nodes, said, strict=True))


def gained(before: Ring, after: Ring) -> dict[str, int]:
    """The slots that each node has and had not."""
    return dict(Counter(move.node for move in after.gains(before, after.n_max)))


def least(before: Ring, after: Ring) -> int:
    """So many slots at least change hands, whatever is moved how."""
    had = slots_of(before, before.n_max)
    has = slots_of(after, after.n_max)
    return sum(max(0, count - had.get(node, 0)) for node, count in has.items())


def moments(since: float, until: float) -> list[float]:
    """Moments so near to each other that none between is far from all of them."""
    count = math.ceil((until - since) / MOMENT_S)
    return [*(since + MOMENT_S * number for number in range(count)), until]


def _epoch(status: Mapping[str, Any]) -> int:
    """Of the ring that a node goes by; 0: it does not say."""
    epoch: int = status.get("ring_epoch", 0)
    return epoch
