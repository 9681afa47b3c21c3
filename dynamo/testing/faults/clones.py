"""Copies of some members' disks start at another address, meet each other, and call the members.

A member must refuse a copy if it is linked to that copy's original, or if it was copied too. Other
calls are left out, because they may look like those of a node that has moved.
"""

from random import Random
from typing import ClassVar

from dynamo.kernel.handshake import Refused
from dynamo.messages.hello import Hello
from dynamo.testing.cluster.cluster import Cluster, Machine
from dynamo.testing.cluster.node import Process
from dynamo.testing.cluster.store import Disk, Violation
from dynamo.testing.cluster.world import WallClock
from dynamo.testing.faults.network import Episode

CALLS, DURATION_MS = 100, 3000.0
CLOCK_OFFSET_MS = 86_400_000.0
"""Keeps a copy from getting the boot number of its original's next start."""


class CloneFaults:
    KINDS: ClassVar = ("cloned disk",)

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._world = cluster, cluster.world
        self.rng: Random = cluster.world.rng("clones")

    def cloned_disk(self) -> Episode | None:
        rng, members = self.rng, self._cluster.members()
        copies = [self._start_copy(at) for at in members if at.is_intact() and rng.random() < 0.6]
        if not copies:
            return None
        hellos = [copy.handshake.build_hello(None, copy.clock.instant()) for copy in copies]
        for copy in copies:
            copy.handshake.record_boots([hello for hello in hellos if hello.name != copy.name])
        for _ in range(CALLS):
            delay_ms = rng.random() * DURATION_MS
            self._world.at(delay_ms, self._call, rng.choice(copies), rng.choice(members), hellos)
        return DURATION_MS, lambda: None

    def _start_copy(self, original: Machine) -> Process:
        disk = Disk(self._world, original.name, self._cluster.options)
        disk.owners, disk.is_dropped = lambda key: (), lambda key: False
        disk.replace(original.disk.image()._replace(durable={}))
        clock = WallClock(self._world, CLOCK_OFFSET_MS)
        copy = Process(self._cluster, original.name, disk, clock, lambda *_: None)
        copy.links.defer_dialing()
        copy.start(bootstrap=False)
        copy.store.stop()
        return copy

    def _call(self, copy: Process, machine: Machine, copies: list[Hello]) -> None:
        member = self._cluster.accepting(machine.name)
        if member is None or member.boot is None or not member.knows(copy.name):
            return
        was_copied = any(
            at.name == member.name and member.boot.number in at.boot_history for at in copies
        )
        if was_copied or member.links.find_link(copy.name):
            hello = copy.handshake.build_hello_to(member.name, copy.clock.instant())
            hello = hello._replace(address=("clone", 7400))
            verdict = member.handshake.judge(hello, self._world.now, is_dialing=False)
            if not isinstance(verdict, Refused):
                raise Violation(f"{member.name} does not refuse a copy of {copy.name}: {verdict}")
