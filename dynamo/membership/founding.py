"""Decides whether a node without data founds the cluster or copies from it.

Invariant: a node treats its empty store as complete only if, at one instant, its own process and
one process of every other node in cluster.yml were all running without data.

    1. Each waiting process has a random token, which is never stored.
    2. A process that has seen a token of every node reports their digest, the *roster*.
    3. A process founds the cluster when all report the same roster, or when a running node was
       founded with a roster that this process reported. Any other running node means: rebuild.

A process can report a roster only after all its tokens exist, and only while it waits. So all were
waiting when the last of them started. Tokens alone would not do: they may have been seen at
different times, with a whole cluster's life in between.

See design/membership.md#founding-a-cluster.
"""

from collections.abc import Mapping
from hashlib import blake2b
from types import MappingProxyType
from typing import NamedTuple

from dynamo.model.types import NodeId

ROSTERS_MAX = 16
"""Reported rosters that are remembered; each restart of a waiting node makes a new one. A node
whose roster was forgotten rebuilds instead of founding."""


class Waiting(NamedTuple):
    """The report of a node that has no data yet."""

    token: str
    """Empty if the node has reason to believe that the cluster exists."""
    zone: str = ""
    roster: str = ""
    host: str = ""
    """Empty unless it overrides the host in cluster.yml."""


class Running(NamedTuple):
    """The report of a node that has started. `roster` is set if this process was a founder."""

    roster: str = ""


class Found(NamedTuple):
    """Start as a founder, with these zones, and these overridden hosts, in the first ring."""

    roster: str
    zones: Mapping[NodeId, str]
    hosts: Mapping[NodeId, str] = MappingProxyType({})


class Rebuild(NamedTuple):
    """The cluster exists: take its topology and copy from it."""


class Wait(NamedTuple):
    """Ask again."""

    reason: str


class Founding:
    """One waiting process's side of the agreement."""

    def __init__(self, me: NodeId, nodes: tuple[NodeId, ...], own: Waiting, plan: bytes) -> None:
        """`nodes` are those in cluster.yml. `plan` encodes its ring and tables, which must be equal
        on all founders."""
        self._me, self._nodes, self._plan = me, nodes, plan
        self.report = own
        """What to tell the nodes that ask."""
        self._reported: dict[str, Found] = {}

    def withdraw(self) -> None:
        """Take no further part in founding, because a running node has been in contact."""
        self.report = Waiting("")

    def decide(self, reports: Mapping[NodeId, Waiting | Running]) -> Found | Rebuild | Wait:
        """Process one round of reports from the other nodes that could be reached."""
        running = [report for report in reports.values() if isinstance(report, Running)]
        for report in running:
            if report.roster in self._reported:
                return self._reported[report.roster]
        if running:
            return Rebuild()
        if not self.report.token:
            return Wait("no running node can be reached")
        waiting = {node: each for node, each in reports.items() if isinstance(each, Waiting)}
        waiting[self._me] = self.report
        if absent := [node for node in self._nodes if node not in waiting]:
            return Wait(f"a new cluster needs every node in cluster.yml: {', '.join(absent)}")
        if withdrawn := [node for node in self._nodes if not waiting[node].token]:
            return Wait(f"{', '.join(withdrawn)} will only join an existing cluster")
        found = self._report_roster(waiting)
        others = [node for node in self._nodes if node != self._me]
        if behind := [node for node in others if waiting[node].roster != found.roster]:
            return Wait(
                f"{', '.join(behind)} must reach every node and have the same nodes and tables in "
                "cluster.yml"
            )
        return found

    def _report_roster(self, waiting: Mapping[NodeId, Waiting]) -> Found:
        entries = [(node, waiting[node].token, waiting[node].zone) for node in sorted(self._nodes)]
        hosts = {node: waiting[node].host for node, _, _ in entries if waiting[node].host}
        agreed = (entries, self._plan, *hosts.items())
        roster = blake2b(repr(agreed).encode(), digest_size=16).hexdigest()
        zones = {node: zone for node, _, zone in entries}
        self._reported[roster] = found = Found(roster, zones, hosts)
        if len(self._reported) > ROSTERS_MAX:
            del self._reported[next(iter(self._reported))]
        self.report = self.report._replace(roster=roster)
        return found
