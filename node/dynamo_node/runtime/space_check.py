"""Refuses an admin command whose data would not fit on its new owners.

    planned command ─▶ the disks ─▶ in doubt, the tables' sizes ─▶ the command is planned again

The node asks as a client, because a joining node has no links yet. A node that does not respond is
not checked; its copying pauses if it runs short of space. If it is joining, the change begins as
pending (`dynamo.membership.reconfiguration.newcomers`). A change of N is refused if its interim
quorums need that node (design/membership.md#table-changes).

See design/membership.md#availability-during-a-change.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Self

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.membership.reconfiguration.quorum_transition import describe_interim_outage
from dynamo.membership.topology import Topology
from dynamo.messages.events import Received, Source
from dynamo.messages.membership import AdminRequest
from dynamo.messages.registry import SPECS
from dynamo.model.effective_tables import find_placement
from dynamo.model.placements import Placement, build_placement
from dynamo.model.system_tables import ITEMS_PREFIX
from dynamo.model.transactional_regions import find_targets, holds_items
from dynamo.model.types import NodeId
from dynamo.operations.load.space import (
    describe_shortage,
    fetch_disks,
    fetch_partition_bytes,
    list_moves,
)
from dynamo.ring.space import Disk, NodeSpace, TableMove, estimate_space
from dynamo.toolkit.health.reports import Ask
from dynamo.toolkit.process.offload import run_aside
from dynamo.util.addresses import format_address
from dynamo_node.runtime.directory import CannotStart
from dynamo_node.runtime.join import ask
from dynamo_node.runtime.node import Node

CHECKED_ACTIONS = ("join", "leave", "replace", "weight", "hosts", "members", "alter table")
CHECKS_MAX = 8
"""Commands that are checked at once. Further ones are answered with `busy`."""
COUNT_WAIT_S = 1.0
"""How long a command waits for the tables' sizes. The count continues for its next attempt."""
VERDICT_S = 5.0
"""How long a result is kept. The core may read the catalog before it plans the command again."""


class _Verdict(NamedTuple):
    command: AdminRequest
    error: DynamoError | None
    used: asyncio.Event
    unresponsive: frozenset[NodeId]


class SpaceCheck:
    """Within its context, delays the commands that move data until they are known to fit."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._tasks: set[asyncio.Task[None]] = set()
        self._verdicts: dict[tuple[Source, int], _Verdict] = {}
        """For the commands that are on their way back to the core."""

    async def __aenter__(self) -> Self:
        self._node.core.reconfiguration.admit = self._admit
        return self

    async def __aexit__(self, *_: object) -> None:
        self._node.core.reconfiguration.admit = self._refuse_while_stopping
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _admit(self, source: Source, command: AdminRequest, plan: Topology) -> bool:
        manager = self._node.core.reconfiguration
        manager.unresponsive = frozenset()
        verdict = self._verdicts.get((source, command.id))
        if verdict is not None and verdict.command == command:
            verdict.used.set()
            if verdict.error is not None:
                raise verdict.error
            manager.unresponsive = verdict.unresponsive
            return True
        if command.action not in CHECKED_ACTIONS:
            return True
        if command.action == "alter table":
            up = {*self._list_reachable(plan)}
            if outage := describe_interim_outage(self._node.core.topology, plan, up):
                raise Failure(Code.NOT_SERVING, outage).error()
        moves = list_planned_moves(self._node.core.topology, plan)
        if not any(move.takes for move in moves.values()):
            return True
        if len(self._tasks) >= CHECKS_MAX:
            raise Failure(Code.NOT_SERVING, "other changes are being checked; try again").error()
        task = asyncio.create_task(self._check(source, command, plan, moves))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        task.add_done_callback(self._node.fail_on_error)
        return False

    def _refuse_while_stopping(self, *_: object) -> bool:
        raise Failure(Code.NOT_SERVING, f"{self._node.me} is stopping; try again").error()

    async def _check(
        self, source: Source, command: AdminRequest, plan: Topology, moves: dict[str, TableMove]
    ) -> None:
        members = self._list_reachable(plan)
        disks = await fetch_disks(members)
        holders = [members[at] for at in disks if at in plan.ring.names]
        error = await self._find_error(moves, disks, holders)
        verdict = _Verdict(command, error, asyncio.Event(), frozenset(members).difference(disks))
        self._verdicts[source, command.id] = verdict
        try:
            self._node.feed(Received(source, (tuple(command),)))
            with suppress(TimeoutError):
                await asyncio.wait_for(verdict.used.wait(), VERDICT_S)
        finally:
            self._verdicts.pop((source, command.id), None)

    async def _find_error(
        self, moves: dict[str, TableMove], disks: dict[NodeId, Disk], holders: list[Ask]
    ) -> DynamoError | None:
        estimate = partial(estimate_space, moves, disks)  # It visits every table on every node.
        if not _list_doubtful(await run_aside(estimate, dict[str, float]())):
            return None
        spaces = await run_aside(estimate, await fetch_partition_bytes(holders, COUNT_WAIT_S))
        if shortage := describe_shortage(spaces):
            return InvalidRequest(shortage)
        if doubtful := _list_doubtful(spaces):
            reason = (
                f"{', '.join(doubtful)} may lack room for this change, and the tables are still "
                "being measured; repeat the command"
            )
            return Failure(Code.NOT_SERVING, reason).error()
        return None

    def _list_reachable(self, plan: Topology) -> dict[NodeId, Ask]:
        """Skip unlinked members: dialing a dead host would delay the command."""
        node = self._node
        known = node.core.members()
        addresses = {name: (host, port) for name, host, port in plan.addresses} | known
        return {
            member: partial(self._ask, format_address(*addresses[member]))
            for member in plan.members
            if member in addresses
            and (member == node.me or member not in known or node.is_linked(member))
        }

    async def _ask(self, address: str, kind: int, wanted: int, *fields: object) -> Any:
        node, expected = self._node, SPECS[wanted].message_type
        try:
            return await ask(address, node.config, (kind, 1, *fields), expected, node.tls)
        except (CannotStart, ValueError) as error:  # the latter for a malformed host name
            raise Failure(Code.NOT_SERVING, str(error)).error() from error


def list_planned_moves(current: Topology, plan: Topology) -> dict[str, TableMove]:
    """Return what a plan moves beyond the changes that are already decided."""
    before, after = _find_final_placements(current), _find_final_placements(plan)
    settled = {table.name: table.sides[0] for table in current.schema.effective_tables()}
    sides = {
        # A table that is altered back has its replicas already.
        name: (n if n == settled[name] else before[name], n)
        for name, n in after.items()
        if name in before
    }
    moves = list_moves(current.ring, plan.target or plan.ring, sides)
    if current.is_changing_ring:  # the members were checked, and have some of their copies
        for move in moves.values():
            for member in current.members:
                del move.takes[member]
    return moves


def _find_final_placements(topology: Topology) -> dict[str, Placement]:
    """The items of a transactional table begin their move in a later epoch than the command's."""
    slots, tables = dict(topology.ring.slots), topology.schema.tables
    placements = {table.name: find_placement(table, slots) for table in tables}
    targets = find_targets(tables) if slots else {}
    for table in filter(holds_items, tables):
        target = targets.get(table.name.removeprefix(ITEMS_PREFIX), ())
        if target and all(name in slots for name, _ in target):
            placements[table.name] = build_placement((slots[name], n) for name, n in target)
    return placements


def _list_doubtful(spaces: dict[NodeId, NodeSpace]) -> list[NodeId]:
    return [node for node, space in spaces.items() if space.lacks_room(space.takes_bytes)]
