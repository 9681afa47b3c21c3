"""Ring changes and resizes, injected as faults.

Each admin command goes to a random member and its response is ignored. It may fail because of
another change, a crash or a missing majority.
"""

from functools import partial
from random import Random
from typing import Any, ClassVar

from dynamo.config import TableConfig
from dynamo.membership.topology import Topology
from dynamo.messages.admin.codec import encode_command
from dynamo.messages.admin.commands import ListedNode, NewNode, SetMembers
from dynamo.messages.events import Received
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.model.types import NodeId
from dynamo.model.workers import index_of, node_of
from dynamo.ring.ring import Ring
from dynamo.ring.workers import merge_workers
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process
from dynamo.testing.faults.network import Episode

CHANGE_MS = (200.0, 1500.0)
CANCEL_MS = (5.0, 400.0)
CANCELLED_SHARE = 0.2
TARGET_MS = 4000.0
"""Long enough for most bulk changes to end."""
INTERRUPTION_MS = (2.0, 50.0, 500.0, 2500.0)
"""Bounds within which a change is typically proposed, holding, copying and handing over."""
NEW_TABLES: tuple[dict[str, Any], ...] = (
    {},
    {"conflict_rule": "strong"},
    {"n": 2},
    {"n": 4, "r": 3, "w": 2},
)
"""The options of tables that are created during a change. Each survives the loss of a disk."""
TABLE_COMMANDS = 4
OPERATOR = 0
"""The client number for admin commands. It has no connection, so responses are dropped."""


def can_shrink(ring: Ring, node: NodeId) -> bool:
    """Return whether the member's region, or a ring without regions, has a holder to spare."""
    region = ring.region_of(node)
    if region is None:
        return ring.holders > ring.n_max
    return ring.count_holders()[region.name] > max(region.n_max, 1)


class MemberFaults:
    OPTIONAL: ClassVar = (
        "resize",
        "resize to few",
        "new table",
        "tables in change",
        "table move",
        "undone move",
        "workers",
        "target",
    )
    """For the strong scenario, regions and workers. One or two replicas do not survive every disk
    fault."""
    KINDS: ClassVar = ("join", "leave", "weight", "cancelled change", *OPTIONAL)

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.rng: Random = cluster.world.rng("member faults")
        self._request_id = 0
        self._has_target = False

    def join(self) -> Episode | None:
        """Add a spare node."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        spares = self.list_spares(operator.core.topology)
        if not spares:
            return None
        self.send_command(operator, "join", *self.describe_joiner(self.rng.choice(spares)))
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def leave(self) -> Episode | None:
        """Remove a member, if enough remain."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        ring = operator.core.topology.ring
        removable = [each.node for each in ring.members if can_shrink(ring, each.node)]
        if not removable:
            return None
        self.send_command(operator, "leave", node_of(self.rng.choice(removable)))
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def weight(self) -> Episode | None:
        """Change a member's weight."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        member = self.rng.choice(merge_workers(operator.core.topology.ring.members))
        weight = self.rng.choice([each for each in (0.5, 1.0, 2.0) if each != member.weight])
        self.send_command(operator, "weight", member.node, weight)
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def workers(self) -> Episode | None:
        """Change a node's number of workers, up to its configured one; sometimes cancel that."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        node = node_of(self.rng.choice(operator.core.topology.members))
        count = self.rng.randint(1, len(self._cluster.config.node(node).list_workers()))
        self.send_command(operator, "workers", node, count)
        if self.rng.random() < CANCELLED_SHARE:
            return self.rng.uniform(*CANCEL_MS), self._cancel
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def target(self) -> Episode | None:
        """Commit a random list of members. A second operator may cancel it, or commit another."""
        if self._has_target:
            return None
        rng, self._has_target = self.rng, True

        def interrupt() -> None:
            if self._has_target:
                self.rng = rng
                rng.choice((self._cancel, self._send_target, self._send_target))()

        def end() -> None:
            self._has_target = False

        self._send_target()
        for _ in range(rng.choice((0, 0, 1, 2))):
            self._cluster.world.at(rng.uniform(0, rng.choice(INTERRUPTION_MS)), interrupt)
        return TARGET_MS, end

    def _send_target(self) -> None:
        operator, rng = self._choose_member(), self.rng
        if operator is None or operator.core is None:
            return
        ring, nodes = operator.core.topology.ring, self._cluster.config.nodes
        zones, listed = rng.choice(("a", "ab", "abc")), list[ListedNode]()
        for region, n in [(at.name, at.n_max) for at in ring.regions] or [("", ring.n_max)]:
            alive = [
                at
                for at in nodes
                if at.region == region and not self._cluster.machines[at.name].is_dead
            ]
            new, least = (
                [at for at in alive if at.name not in ring.names],
                min(max(n, 3), len(alive)),
            )
            pool = new if len(new) >= least and rng.random() < 0.5 else alive
            for node in rng.sample(pool, rng.randint(least, len(pool))):
                zone, weight = rng.choice(zones), rng.choice((0.5, 1.0, 1.0, 2.0))
                host, workers = (
                    rng.choice((node.name, zone)),
                    rng.randint(1, len(node.list_workers())),
                )
                settings = NewNode(node.name, host, zone, weight, node.address, node.port)
                listed.append(ListedNode(settings, region, workers))
        removed = {node.name for node in nodes}.difference(each.node.name for each in listed)
        action, fields = encode_command(SetMembers(tuple(listed), tuple(sorted(removed))))
        self.send_command(operator, action, *fields)

    def cancelled_change(self) -> Episode | None:
        """Request a change, and shortly afterwards cancel whichever change is running."""
        begun = self.rng.choice((self.join, self.leave, self.weight))()
        return None if begun is None else (self.rng.uniform(*CANCEL_MS), self._cancel)

    def resize(self, least: int = 3) -> Episode | None:
        """Change the first table's N, and sometimes cancel that."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        topology = operator.core.topology
        table = topology.schema.tables[0]
        sizes = [n for n in range(least, topology.ring.holders + 1) if n != table.n]
        if not sizes:
            return None
        self.send_command(operator, "alter table", table.name, {"n": self.rng.choice(sizes)})
        if self.rng.random() < CANCELLED_SHARE:
            return self.rng.uniform(*CANCEL_MS), self._cancel
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def resize_to_few(self) -> Episode | None:
        return self.resize(least=1)

    def new_table(self) -> Episode | None:
        """Create a table, which a resize in progress must tolerate."""
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        name = f"table-{operator.core.topology.epoch}"
        self.send_command(operator, "create table", name, {})
        return self.rng.uniform(*CHANGE_MS), lambda: None

    def tables_in_change(self) -> Episode | None:
        """Request a change, and create and drop tables while it, or any other, copies."""
        begun = self.rng.choice((self.join, self.leave, self.weight))()
        if begun is None:
            return None
        running = [True]

        def send_if_running(name: str, options: dict[str, Any]) -> None:
            if running:
                self._create_or_drop(name, options)

        for _ in range(TABLE_COMMANDS):
            table = f"extra-{self.rng.choice('ab')}", self.rng.choice(NEW_TABLES)
            self._cluster.world.at(self.rng.uniform(0, begun[0]), send_if_running, *table)
        return begun[0], running.clear

    def _create_or_drop(self, name: str, options: dict[str, Any]) -> None:
        if (operator := self._choose_member()) is None:
            return
        if any(table.name == name for table in self._cluster.topology.schema.tables):
            self.send_command(operator, "drop table", name)
        else:
            self.send_command(operator, "create table", name, options)

    def table_move(self) -> Episode | None:
        """Give a table of several regions one region more or less, or another home."""
        return self._move(undo=False)

    def undone_move(self) -> Episode | None:
        """Start a move, and shortly afterwards cancel it or alter the table back."""
        return self._move(undo=True)

    def _move(self, *, undo: bool) -> Episode | None:
        operator = self._choose_member()
        if operator is None or operator.core is None:
            return None
        topology = operator.core.topology
        tables = [each for each in topology.schema.tables if len(each.regions) > 1]
        if not tables:
            return None
        table = self.rng.choice(tables)
        self._alter_regions(table.name, self._draw_regions(table, topology.ring))
        if not undo:
            return self.rng.uniform(*CHANGE_MS), lambda: None
        reverse = partial(self._alter_regions, table.name, dict(table.regions))
        return self.rng.uniform(*CANCEL_MS), self.rng.choice((self._cancel, reverse))

    def _draw_regions(self, table: TableConfig, ring: Ring) -> dict[str, int]:
        """Keep two regions and three replicas at least, so that the disk faults stay tolerable."""
        holders = ring.count_holders()
        names = self.rng.sample([*holders], self.rng.randint(min(2, len(holders)), len(holders)))
        if not table.is_global:
            return dict.fromkeys(names, table.n)
        counts = [self.rng.randint(2 if at == 0 else 1, 2) for at in range(len(names))]
        return {name: min(count, holders[name]) for name, count in zip(names, counts, strict=True)}

    def _alter_regions(self, table: str, regions: dict[str, int]) -> None:
        operator = self._choose_member()
        if operator is not None:
            self.send_command(operator, "alter table", table, {"regions": regions})

    def _cancel(self) -> None:
        operator = self._choose_member()
        if operator is not None:
            self.send_command(operator, "cancel")

    def list_spares(self, topology: Topology, region: str = "") -> list[NodeId]:
        """Return the machines that can join, in one region or in any."""
        members, config = topology.members, self._cluster.config
        return [
            name
            for name, machine in self._cluster.machines.items()
            if name not in members and not machine.is_dead and not index_of(name)
            if region in ("", config.node(name).region)
        ]

    def describe_joiner(self, name: NodeId) -> tuple[Any, ...]:
        """Return a joining node's name, host, zone, weight, address and any region."""
        node = self._cluster.config.node(name)
        return name, "", "", 1.0, node.address, node.port, *([node.region] if node.region else [])

    def _choose_member(self) -> Process | None:
        name: NodeId = self.rng.choice(self._cluster.topology.members)
        return self._cluster.accepting(name)

    def send_command(self, operator: Process, action: str, *fields: Any) -> None:
        """Deliver an admin command based on the receiving node's epoch."""
        assert operator.core is not None, "an operator talks to a started node"
        self._request_id += 1
        epoch = 0 if action == "alter table" else operator.core.topology.epoch
        request = AdminRequest(ADMIN_REQUEST, self._request_id, action, epoch, fields)
        operator.post(operator.feed, Received(OPERATOR, (tuple(request),)))
