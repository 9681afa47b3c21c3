"""Injects and heals scheduled faults."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from dynamo_bench.chaos.ballast import Ballast
from dynamo_bench.chaos.checks.audit import Auditor
from dynamo_bench.chaos.load import neighbour
from dynamo_bench.chaos.load.journal import KeyRef
from dynamo_bench.chaos.members import DuringChange, MembershipChange, MembershipChanger
from dynamo_bench.chaos.schedule import CLOCK, CRASH, DISK_KINDS, JOIN_COUNTS, NEIGHBOUR, TWO, Fault
from dynamo_bench.harness.clients import ClientProcesses
from dynamo_bench.harness.network.conditions import CLIENTS, SLOW_DELAY_S, NetworkConditions
from dynamo_bench.harness.nodes import N, NodeGroup, R
from dynamo_bench.harness.sickness import clock, disk
from dynamo_bench.harness.sickness.process import stutter

FLAP_S = 0.7
"""Half a period of a flapping link."""
SLOW_BYTES_PER_S = 200_000.0
EMPTY_DOWN_S = 1.0
"""Downtime of a wiped node."""
NEIGHBOUR_S_MIN = 1.0


class InjectedFault(NamedTuple):
    """An injected fault, with monotonic start and heal times."""

    fault: Fault
    began: float
    healed: float
    note: str = ""
    changes: tuple[MembershipChange, ...] = ()
    without_quorum: frozenset[KeyRef] = frozenset()
    """Keys that lost their read quorum; only sloppy writes to them must succeed."""


class FaultInjector:
    """Implements each fault kind in a method named `_<kind>`."""

    def __init__(
        self,
        nodes: NodeGroup,
        conditions: NetworkConditions,
        ballast: Ballast,
        auditor: Auditor,
        during_change: DuringChange | None = None,
    ) -> None:
        self._nodes, self._conditions, self._ballast = nodes, conditions, ballast
        self.disruptions: list[float] = []
        """Times at which connections may have broken, causing writes to be retried."""
        self._auditor = auditor
        self._changer = MembershipChanger(nodes, auditor, self.disruptions, during_change)
        self.wiped: dict[str, float] = {}
        """Restart time of each wiped node."""
        self._disks: dict[str, disk.FaultyDisk] = {}
        self._clocks: dict[str, clock.FaultyClock] = {}

    def prepare(self, fault: Fault) -> str:
        """Wrap the node of a disk or clock fault before it starts, or return why not."""
        node, file = self._nodes.by_name[fault.node], self._nodes.directory / fault.node
        if fault.kind in DISK_KINDS and fault.node not in self._disks:
            if not disk.can_fault_disks():
                return disk.UNSUPPORTED
            self._disks[fault.node] = disk.FaultyDisk(file.with_suffix(".disk"))
            node.wrapper = *self._disks[fault.node].prefix, *node.wrapper
        if fault.kind == CLOCK and fault.node not in self._clocks:
            if clock.find_faketime() is None:
                return clock.UNSUPPORTED
            self._clocks[fault.node] = clock.FaultyClock(file.with_suffix(".clock"))
            node.wrapper = *node.wrapper, *self._clocks[fault.node].prefix
        return ""

    async def inject(self, fault: Fault) -> InjectedFault:
        """Apply a fault for its duration, then heal it. Raises CannotMeasure."""
        apply: Callable[[Fault], Awaitable[str]] = getattr(self, f"_{fault.kind.replace('-', '_')}")
        began = self._record_disruption()
        try:
            note = await apply(fault)
        finally:
            self.heal()
        changes, self._changer.changes = tuple(self._changer.changes), []
        return InjectedFault(
            fault, began, self._record_disruption(), note, changes, self._keys_without_quorum(fault)
        )

    def victims(self, fault: Fault) -> list[str]:
        if fault.kind == CRASH:
            return list(self._nodes.names)
        if fault.kind == TWO:
            return [fault.node, fault.also]
        if fault.kind in (*JOIN_COUNTS, NEIGHBOUR):
            return []
        if fault.kind == "zone":
            zones = self._nodes.zones
            return [name for name in self._nodes.names if zones[name] == zones[fault.node]]
        return [fault.node]

    def heal(self) -> None:
        """Undo network, disk, clock and pause faults. Dead nodes are not restarted."""
        self._conditions.clear()
        self._ballast.release()
        for each in self._disks, self._clocks:
            for device in each.values():
                device.heal()
        for node in self._nodes.by_name.values():
            node.signal(signal.SIGCONT)

    async def _kill(self, fault: Fault) -> str:
        return await self._kill_and_restart([fault.node], fault.duration_s)

    async def _zone(self, fault: Fault) -> str:
        return await self._kill_and_restart(self.victims(fault), fault.duration_s)

    async def _two(self, fault: Fault) -> str:
        return await self._kill_and_restart(self.victims(fault), fault.duration_s)

    async def _members(self, fault: Fault) -> str:
        await self._changer.apply_changes(fault)
        members = ", ".join(self._nodes.names)
        return f"members are now {members}"

    _members_kill = _members

    async def _crash(self, fault: Fault) -> str:
        return await self._kill_and_restart(self.victims(fault), fault.duration_s)

    async def _kill_and_restart(self, names: Sequence[str], seconds: float) -> str:
        nodes = [self._nodes.by_name[name] for name in names]
        await asyncio.gather(*(node.kill() for node in nodes))
        await asyncio.sleep(seconds)
        started_s = await asyncio.gather(*(node.start() for node in nodes))
        return f"{', '.join(names)} served {max(started_s):.1f} s after restart"

    async def _wipe(self, fault: Fault) -> str:
        node = self._nodes.by_name[fault.node]
        await node.kill()
        await asyncio.to_thread(node.wipe)
        await asyncio.sleep(min(EMPTY_DOWN_S, fault.duration_s))
        self.wiped[fault.node] = time.monotonic()
        return f"served {await node.start():.1f} s after restart with an empty directory"

    async def _stop(self, fault: Fault) -> str:
        self._nodes.by_name[fault.node].signal(signal.SIGSTOP)
        await asyncio.sleep(fault.duration_s)
        return ""

    async def _stutter(self, fault: Fault) -> str:
        await stutter(self._nodes.by_name[fault.node].signal, fault.duration_s)
        return ""

    async def _disk_slow(self, fault: Fault) -> str:
        self._disks[fault.node].slow_down()
        return await asyncio.sleep(fault.duration_s, "")

    async def _disk_hung(self, fault: Fault) -> str:
        self._disks[fault.node].hang()
        return await asyncio.sleep(fault.duration_s, "")

    async def _disk_failing(self, fault: Fault) -> str:
        node = self._nodes.by_name[fault.node]
        self._disks[fault.node].fail()
        await asyncio.sleep(fault.duration_s)
        self._disks[fault.node].heal()
        note = "it kept running" if node.is_up else "it exited"
        await node.start()
        return note

    async def _clock(self, fault: Fault) -> str:
        self._clocks[fault.node].shift(clock.WRONG_S if fault.variant % 2 else -clock.WRONG_S)
        return await asyncio.sleep(fault.duration_s, "")

    async def _neighbour(self, fault: Fault) -> str:
        ends, spec = time.monotonic() + fault.duration_s, {"seeds": self._nodes.seeds}
        with TemporaryDirectory(dir=self._nodes.directory) as logs:
            async with ClientProcesses(neighbour.MODULE, spec, 1, Path(logs)) as client:
                seconds = max(NEIGHBOUR_S_MIN, ends - time.monotonic())
                (stats,) = await client.all(
                    do="disturb", kind=fault.neighbour_kind, seconds=seconds
                )
        return f"it completed {stats['operations']:,} requests"

    async def _partition(self, fault: Fault) -> str:
        for link in self._conditions.between(fault.node, self._others(fault)):
            link.held = True
        return await self._apply_network(fault.duration_s)

    async def _one_way(self, fault: Fault) -> str:
        direction = self._conditions.inbound if fault.variant % 2 else self._conditions.outbound
        for link in direction(fault.node, self._peers(fault)):
            link.held = True
        return await self._apply_network(fault.duration_s)

    async def _flapping(self, fault: Fault) -> str:
        links = self._conditions.between(fault.node, [*self._peers(fault), CLIENTS])
        until, times = time.monotonic() + fault.duration_s, 0
        while time.monotonic() < until:
            for link in links:
                link.cut = not link.cut
            times += links[0].cut
            self._record_disruption()
            await self._apply_network(FLAP_S)
        return f"cut {times} times"

    async def _slow(self, fault: Fault) -> str:
        for link in self._conditions.between(fault.node, [*self._peers(fault), CLIENTS]):
            link.delay_s, link.bytes_per_s = SLOW_DELAY_S, SLOW_BYTES_PER_S
        return await self._apply_network(fault.duration_s)

    async def _full(self, fault: Fault) -> str:
        self._ballast.take()
        await asyncio.sleep(fault.duration_s)
        refuses = await self._nodes.by_name[fault.node].refuses_writes()
        return "it refused writes" if refuses else "it did NOT refuse writes"

    async def _apply_network(self, seconds: float) -> str:
        self._conditions.changed()
        await asyncio.sleep(seconds)
        return ""

    def _others(self, fault: Fault) -> list[str]:
        return [*self._peers(fault), *([CLIENTS] if fault.variant % 2 else [])]

    def _peers(self, fault: Fault) -> list[str]:
        return [name for name in self._nodes.names if name != fault.node]

    def _keys_without_quorum(self, fault: Fault) -> frozenset[KeyRef]:
        dead = {*self.victims(fault)} if fault.kind == TWO else set()
        owners = self._auditor.owners
        refs = self._auditor.refs if dead else ()
        return frozenset(ref for ref in refs if len(dead.intersection(owners(ref))) > N - R)

    def _record_disruption(self) -> float:
        now = time.monotonic()
        self.disruptions.append(now)
        return now
