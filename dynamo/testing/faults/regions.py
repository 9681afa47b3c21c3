"""Faults of whole regions. Clients share the fate of their region's WAN links."""

from random import Random
from typing import ClassVar

from dynamo.testing.cluster.cluster import Cluster, Machine
from dynamo.testing.faults.network import Episode, Heal

EPISODE_MS = (300.0, 2500.0)


class RegionFaults:
    """Random episodes for the scheduler, and the same faults on a named region for scripts."""

    KINDS: ClassVar = ("region isolated", "region one-way", "region pair cut", "region frozen")

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._network = cluster, cluster.network
        self.rng: Random = cluster.world.rng("region faults")

    def isolate(self, region: str, other: str = "") -> Heal:
        """Drop all packets between a region and `other`, by default every other one."""
        pairs = self._list_pairs(region, other)
        return self._silence([*pairs, *((there, here) for here, there in pairs)])

    def mute(self, region: str, *, inbound: bool = False) -> Heal:
        """Drop the packets that leave a region or, with `inbound`, those that enter it."""
        pairs = self._list_pairs(region, "")
        return self._silence([(there, here) for here, there in pairs] if inbound else pairs)

    def freeze(self, region: str) -> Heal:
        """Stop every node process of a region."""
        machines = self.list_machines(region)
        for machine in machines:
            machine.pause()

        def heal() -> None:
            for machine in machines:
                machine.resume()

        return heal

    def destroy(self, region: str) -> None:
        """Destroy a region's machines and disks for good. What they had sent is lost too."""
        for machine in self.list_machines(region):
            machine.die()

    def list_machines(self, region: str) -> list[Machine]:
        machines = self._cluster.machines.values()
        return [each for each in machines if self._network.regions.get(each.name) == region]

    def region_isolated(self) -> Episode:
        return self._draw_duration_ms(), self.isolate(self._draw_regions(1)[0])

    def region_one_way(self) -> Episode:
        heal = self.mute(self._draw_regions(1)[0], inbound=self.rng.random() < 0.5)
        return self._draw_duration_ms(), heal

    def region_pair_cut(self) -> Episode:
        """Separate two regions, which both still reach any third."""
        return self._draw_duration_ms(), self.isolate(*self._draw_regions(2))

    def region_frozen(self) -> Episode:
        return self._draw_duration_ms(), self.freeze(self._draw_regions(1)[0])

    def _list_pairs(self, region: str, other: str) -> list[tuple[str, str]]:
        located = self._network.regions.items()
        inside = [name for name, at in located if at == region]
        outside = [name for name, at in located if at != region and other in ("", at)]
        return [(here, there) for here in inside for there in outside]

    def _silence(self, pairs: list[tuple[str, str]]) -> Heal:
        """Nobody is told: connections end by their idle timeout."""
        network, idle_ms = self._network, self._cluster.config.timing.idle_timeout_ms
        for sender, receiver in pairs:
            network.silence(sender, receiver)
            for connection in network.between(sender, receiver):
                connection.time_out_if_silent(idle_ms * self.rng.uniform(1.0, 1.3))

        def heal() -> None:
            for sender, receiver in pairs:
                network.unsilence(sender, receiver)

        return heal

    def _draw_regions(self, count: int) -> list[str]:
        return self.rng.sample(self._cluster.config.regions, count)

    def _draw_duration_ms(self) -> float:
        return self.rng.uniform(*EPISODE_MS)
