"""What a table would survive with other settings, by the loss analysis of `dynamo doctor`."""

from collections.abc import Iterator
from dataclasses import replace
from heapq import nlargest
from itertools import combinations
from math import comb

from dynamo.config import TableConfig
from dynamo.model.effective_tables import get_settings, place_table
from dynamo.model.system_tables import SHARED
from dynamo.model.types import PartitionId
from dynamo.model.workers import group_by_node, node_of
from dynamo.toolkit.health.findings import ClusterReport
from dynamo.toolkit.health.losses import Impact, LossModel, list_domains, list_user_tables
from dynamo_bench.tuning.requirements import UNITS, FaultTolerance

COMBINATIONS_MAX = 20_000
"""Sets of failed nodes, hosts, zones or regions that are examined for one requirement."""


class SurvivalAnalysis:
    """Like `doctor`, it counts each loss on top of the nodes that are down or sick now."""

    def __init__(self, cluster: ClusterReport, *, accepts_loss: bool = False) -> None:
        """With `accepts_loss`, only an item that loses all its replicas counts as lost."""
        self._accepts_loss = accepts_loss
        self._cluster, self._domains = cluster.of_workers, list_domains(cluster)
        self.impaired = self._cluster.list_impaired()

    def can_check(self, tolerance: FaultTolerance) -> bool:
        """Return whether there are few enough ways for this failure to happen."""
        domains = sum(each.kind == tolerance.unit for each in self._domains)
        return comb(domains, tolerance.nodes_or_zones) <= COMBINATIONS_MAX

    def find_problems(self, table: TableConfig, tolerance: FaultTolerance) -> list[str]:
        """Name a loss that takes acknowledged writes, and one that stops the table, if any does."""
        return [*self.classify_problems(table, tolerance).values()]

    def classify_problems(self, table: TableConfig, tolerance: FaultTolerance) -> dict[str, str]:
        """Return the problems by their kind, `loses` or `stops`.

        Partial reads count as served, unless they find no owner at all. A local table replicates
        to other regions later; `--rpo` bounds what a lost region takes.
        """
        count, unit = tolerance
        domains = [each for each in self._domains if each.kind == unit]
        if count and not domains:
            return {"stops": f"the cluster has no {unit}s"}
        if not self.can_check(tolerance):
            return {"stops": f"too many sets of {count} {unit}s to check"}
        model = LossModel(self._cluster._replace(tables=[*self._list_tables(table)]))
        workers = group_by_node(self._cluster.rings.members)
        lags = self._accepts_loss or (unit == "region" and not table.is_global)
        problems: dict[str, str] = {}
        for chosen in combinations(domains, min(count, len(domains))):
            nodes = {node for each in chosen for node in each.nodes}
            lost = [worker for node, own in workers.items() if node in nodes for worker in own]
            impacts = [each.impact for each in model.assess(lost, self.impaired)]
            worst = Impact(*map(max, zip(Impact(), *impacts, strict=True)))
            what = " and ".join(f"{unit} {each.name}" for each in chosen) or "the nodes now down"
            if worst.destroyed if lags else worst.at_risk:
                problems.setdefault("loses", f"writes may be lost with {what}")
            if worst.unreadable or worst.unwritable:
                problems.setdefault("stops", f"stops without {what}")
            elif worst.ownerless:
                problems.setdefault("stops", f"items read as missing without {what}")
            if len(problems) == 2:
                break
        return problems

    def keeps_current_owners(self, table: TableConfig, tolerance: FaultTolerance) -> bool:
        """Return whether each item still has an owner that is not catching up after any loss.

        With fallback nodes, none is current after half of them were lost
        (design/requests.md#catching-up).
        """
        (count, unit), rings, table = tolerance, self._cluster.rings, self.place(table)
        if not rings.has_fallbacks(table):
            return True
        domains = self.list_domains(unit).values()
        for partition in map(PartitionId, range(rings.ring.partitions)):
            owners = {*map(node_of, rings.ring.preference_list(partition, table.serving))}
            if 2 * sum(nlargest(count, (len(owners & each) for each in domains))) >= table.n:
                return False
        return True

    def list_domains(self, unit: str) -> dict[str, set[str]]:
        """Return the nodes of each node, host, zone or region."""
        return {each.name: {*each.nodes} for each in self._domains if each.kind == unit}

    def list_survived(self, table: TableConfig) -> list[FaultTolerance]:
        """Return, for each kind of failure, the most that can strike together."""
        survived = []
        for unit in UNITS:
            count = 0
            while count < table.n and not self.find_problems(
                table, FaultTolerance(count + 1, unit)
            ):
                count += 1
            if count:
                survived.append(FaultTolerance(count, unit))
        return survived

    def _list_tables(self, table: TableConfig) -> Iterator[TableConfig]:
        """Yield the table and those that it depends on, as they would be after the change."""
        yield self.place(table)
        for user in list_user_tables(self._cluster):
            if user.items.name != table.name:
                continue
            moves = table.regions != user.items.regions
            for each in user.dependencies.values():
                # The nodes raise the N of the shared tables to that of each table, and keep it.
                is_resized = table.n > each.n if each.name in SHARED else table.n != user.items.n
                if moves or is_resized:
                    quorum = table.n // 2 + 1
                    settings = {"n": table.n, "r": quorum, "w": quorum, "regions": table.regions}
                    scope = {"quorum": "global"} if table.regions else {}
                    yield self.place(TableConfig(**{**get_settings(each), **settings, **scope}))
                else:
                    yield each

    def place(self, table: TableConfig) -> TableConfig:
        """Return the table with its owners in the cluster's regions."""
        slots = dict(self._cluster.rings.ring.slots)
        if not slots:
            return table
        placed = table if table.regions else replace(table, regions=((next(iter(slots)), table.n),))
        return place_table(None, placed, slots, "")
