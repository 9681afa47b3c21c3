"""Schedule overlapping faults.

    track 1   ██ pause n2 ██   ████ delay n1-n3 ████   █ crash n3 █ ...
    track 2      ███ slow disk n1 ███  ██ partition n1 | n2 n3 ██ ...
    track 3   ████ skew n2 ████   ██ duplication ██   █ lost disk n1 █ ...

Each track is a sequence of episodes. A fault kind names a method of an injector, which returns an
`Episode`, or None if the fault is impossible right now. The scheduler gives the injector a fresh
`rng` before each episode, so that episodes can be replayed independently.
"""

import re
from collections import Counter
from collections.abc import Callable

from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.faults.clones import CloneFaults
from dynamo.testing.faults.dead_nodes import DeadNodes
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.faults.machine import MachineFaults
from dynamo.testing.faults.membership import MemberFaults
from dynamo.testing.faults.network import Episode, Heal, NetworkFaults
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.runner.script import PlannedFault

KINDS: tuple[str, ...] = (
    *(kind for kind in NetworkFaults.KINDS if kind not in NetworkFaults.OPTIONAL),
    *MachineFaults.KINDS,
    *(kind for kind in MemberFaults.KINDS if kind not in MemberFaults.OPTIONAL),
    *(kind for kind in DiskFaults.KINDS if kind not in DiskFaults.SILENT),
)
GAP_MS = 60.0
DEATH_MS = 1500.0
"""The longest delay before the next permanent node loss, if all disks are intact."""
Injector = (
    NetworkFaults
    | MachineFaults
    | DiskFaults
    | MemberFaults
    | DeadNodes
    | RegionFaults
    | CloneFaults
)


class FaultScheduler:
    """Injects random or scripted faults until stopped, and counts them."""

    def __init__(
        self,
        cluster: Cluster,
        tracks: int,
        kinds: tuple[str, ...] = KINDS,
        gap_ms: float = GAP_MS,
        deaths: int = 0,
    ) -> None:
        """`gap_ms` is the longest pause within a track; `deaths` counts permanent node losses."""
        self._world, self._rng = cluster.world, cluster.world.rng("faults")
        self._network, self._machines = NetworkFaults(cluster), MachineFaults(cluster)
        self._disks = DiskFaults(cluster)
        self._kinds, self._tracks, self._gap_ms = kinds, tracks, gap_ms
        self._deaths, self._death_rng = deaths, cluster.world.rng("deaths")
        members = MemberFaults(cluster)
        dead = DeadNodes(cluster, self._disks, members)
        injectors: tuple[Injector, ...] = (
            self._network,
            self._machines,
            self._disks,
            members,
            dead,
            RegionFaults(cluster),
            CloneFaults(cluster),
        )
        self._injectors = {kind: injector for injector in injectors for kind in injector.KINDS}
        self._running: dict[int, tuple[str, Heal]] = {}
        self._number = 0
        self._stopped = False
        self.begun: list[PlannedFault] = []
        self.counts: Counter[str] = Counter()
        self.overlapping_max = 0

    def begin(self, clients: list[str], script: tuple[PlannedFault, ...] | None = None) -> None:
        """Start all tracks, or replay `script`."""
        self._network.clients = clients
        if script is None:
            for _ in range(self._tracks):
                self._world.at(self._rng.random() * self._gap_ms, self._next)
            self._schedule_death()
        for number, kind, at_ms in script or ():
            self._world.at(at_ms - self._world.now, self.inject, number, kind)

    def stop(self) -> None:
        """End every episode and restart stopped nodes."""
        self._stopped = True
        for number in list(self._running):
            self._end(number)
        self._disks.heal()
        self._machines.heal()

    def _next(self) -> None:
        if self._stopped:
            return
        self._number += 1
        duration_ms = self._begin(self._number, self._rng.choice(self._kinds))
        if duration_ms is None:
            self._world.at(1.0, self._next)
            return
        self._world.at(duration_ms + self._rng.random() * self._gap_ms, self._next)

    def _schedule_death(self) -> None:
        if self._deaths:
            self._world.at(self._death_rng.random() * DEATH_MS, self._die)

    def _die(self) -> None:
        """Destroy a node. Negative episode numbers keep these apart from the tracks."""
        if self._stopped:
            return
        if self._begin(-self._deaths, *DeadNodes.KINDS) is None:
            self._world.at(GAP_MS, self._die)
            return
        self._deaths -= 1
        self._schedule_death()

    def inject(self, number: int, kind: str) -> None:
        """Start an episode outside the tracks, which number theirs from 1."""
        if not self._stopped:
            self._begin(number, kind)

    def _begin(self, number: int, kind: str) -> float | None:
        """Start an episode and return its duration in ms, or None if it is impossible now."""
        injector = self._injectors[kind]
        injector.rng = self._world.rng(f"fault {number}")
        begin: Callable[[], Episode | None] = getattr(injector, re.sub(r"\W", "_", kind))
        episode = begin()
        if episode is None:
            return None
        duration_ms, heal = episode
        self.begun.append(PlannedFault(number, kind, self._world.now))
        self._running[number] = (kind, heal)
        self.counts[kind] += 1
        self.overlapping_max = max(self.overlapping_max, len(self._running))
        self._world.note(f"fault {kind} for {duration_ms:.0f} ms")
        self._world.at(duration_ms, self._end, number)
        return duration_ms

    def _end(self, number: int) -> None:
        found = self._running.pop(number, None)
        if found is not None:
            found[1]()
