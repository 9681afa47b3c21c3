"""Administrative commands: membership changes and table creation, alteration and removal.

A majority of members decides each command. The sender learns the resulting epoch before it returns;
the nodes announce it to other clients.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

from dynamo.codecs.values import Codec
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable, UnknownTable
from dynamo.limits import ConfigError
from dynamo.messages.admin.codec import parse_if_valid
from dynamo.messages.admin.commands import (
    FORCING_ACTIONS,
    AddRegion,
    AdminCommand,
    EvictRegion,
    InitRegion,
    JoinNode,
    LeaveNode,
    RemoveRegion,
    ReplaceNode,
    SetMembers,
    SetWeight,
)
from dynamo.messages.membership import (
    ADMIN_REQUEST,
    ADMIN_RESPONSE,
    AdminResponse,
)
from dynamo.model.effective_tables import get_effective_settings
from dynamo.model.placements import count_in
from dynamo.model.table_config import TableConfig, parse_regions
from dynamo.model.table_effects import KnownTables
from dynamo.model.workers import node_of
from dynamo.operations.change_timeout import limit_table_change
from dynamo.operations.table_changes import RETRY_PAUSE_MS, decide_table_change
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member, Ring
from dynamo.transactions.errors import TableExists
from dynamo.util.builtin_types import is_number, to_builtin
from dynamo.wire.frames import pack_message
from dynamo_client._cluster.direct_call import DirectCall
from dynamo_client._cluster.router import Router
from dynamo_client._requests.codec_checks import name_format

MEMBER_ATTEMPT_MS = 1000.0
"""A membership command is not repeated with less time left, which could leave its outcome open."""


async def send_command(
    router: Router, action: str, fields: tuple[object, ...], epoch: int, timeout_ms: float
) -> AdminResponse:
    """Submit a command and return the verdict. Raises Unavailable, InvalidRequest."""
    try:
        pack_message(fields)
    except (TypeError, ValueError, OverflowError) as error:
        raise InvalidRequest(f"invalid arguments for `{action}`: {fields!r}: {error}") from None
    peer, now_ms = await router.pick_fit(), router.calls.now_ms()
    if peer is None:
        raise router.explain_no_node().error()
    kinds, body = (ADMIN_REQUEST, ADMIN_RESPONSE), (action, epoch, fields)
    # Paxos refuses a late copy by its epoch, even at a node that has missed the later epochs.
    is_repeatable = action not in FORCING_ACTIONS
    call = DirectCall(
        router.calls, peer, *kinds, now_ms + timeout_ms, body, is_repeatable=is_repeatable
    )
    try:
        response: AdminResponse = await call.fetch()
    except Unavailable as error:  # the command may have been decided anyway
        raise error.failure._replace(unknown=True).error() from None
    await router.learn(response.epoch)
    return response


async def change_members(
    router: Router,
    action: str,
    fields: tuple[object, ...],
    timeout_ms: float,
    planned_epoch: int = 0,
) -> AdminResponse:
    """Submit a membership command. Raises Unavailable, InvalidRequest.

    It is repeated while it is undecided. Without `planned_epoch` it is for the latest ring, and is
    also repeated while the node is busy, or if an epoch that kept the target members came first:
    the nodes decide such epochs automatically, to change tables or to finish a ring change.
    """
    deadline_ms, members = router.calls.now_ms() + timeout_ms, _list_members(router)
    while True:
        epoch = planned_epoch or router.view.ring.epoch
        response = await _decide(router, action, fields, epoch, deadline_ms)
        is_overtaken = response.verdict in ("lost", "refused") and response.epoch != epoch
        if (
            planned_epoch
            or action in ("cancel", "force")
            or not (is_overtaken or response.verdict == "busy")
            or _list_members(router) != members
            or deadline_ms - router.calls.now_ms() < MEMBER_ATTEMPT_MS
        ):
            return response
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)


async def _decide(
    router: Router, action: str, fields: tuple[object, ...], epoch: int, deadline_ms: float
) -> AdminResponse:
    """Propose a command as the successor of `epoch` until that is decided or time runs out.

    All attempts name the same epoch, so at most one is applied. The verdict stays `open` if the
    ring does not show whether an earlier attempt won.
    """

    def left_ms() -> float:
        return max(deadline_ms - router.calls.now_ms(), 1.0)

    before = router.view.rings
    first = await send_command(router, action, fields, epoch, left_ms())
    if first.verdict != "open":
        return first
    while router.view.ring.epoch <= epoch and left_ms() >= MEMBER_ATTEMPT_MS:
        await asyncio.sleep(RETRY_PAUSE_MS / 1000)
        with suppress(Unavailable):
            response = await send_command(router, action, fields, epoch, left_ms())
            if response.verdict == "won":
                return response
    after, latest = router.view.rings, router.view.ring.epoch
    if latest <= epoch or before.ring.epoch != epoch:
        return first
    command = parse_if_valid(action, fields)
    if (subject := _find_effect(after, command)) and not _find_effect(before, command):
        text = f"epoch {epoch + 1} is decided: {action} {subject}"
        return first._replace(verdict="won", epoch=latest, text=text)
    if latest == epoch + 1 and action != "cancel" and _outline(after) == _outline(before):
        text = f"another change won epoch {latest}"
        return first._replace(verdict="lost", epoch=latest, text=text)
    return first._replace(epoch=latest)


def _find_effect(rings: Rings, command: AdminCommand | None) -> str:
    """Return a command's node or region if the newest ring is as it would leave it, or else ""."""
    ring = rings.target or rings.ring
    weights = {member.node: member.weight for member in ring.members}
    regions = [region.name for region in ring.regions]
    match command:
        case JoinNode(node) if node.name in weights:
            return node.name
        case LeaveNode(name) if name not in weights:
            return name
        case ReplaceNode(name, node) if name not in weights and node.name in weights:
            return name
        case SetWeight(name, weight) if (name, weight) in weights.items():
            return name
        case SetMembers(nodes) if {at.node.name for at in nodes} == {*map(node_of, weights)}:
            return ", ".join(each.node.name for each in nodes)
        case InitRegion(name) | AddRegion(name) if name in regions:
            return name
        case RemoveRegion(name) | EvictRegion(name) if name not in regions:
            return name
    return ""


def _outline(rings: Rings) -> list[object]:
    """Return what a membership command changes, and a table command does not."""
    return [(ring.members, [region.name for region in ring.regions]) for ring in rings.both]


def _list_members(router: Router) -> tuple[Member, ...]:
    """Return the members that the ring will have once any change has finished."""
    return router.view.rings.both[-1].members


async def change_table(
    router: Router, action: str, name: str, options: dict[str, Any], timeout_ms: float
) -> None:
    """Create, alter or drop a table, retrying until it is decided or the timeout ends.

    Raises InvalidRequest if it is rejected, Unavailable if there is no majority or a membership
    change outlasts the timeout.
    """
    if not isinstance(name, str):
        raise InvalidRequest(f"a table name must be str, not {type(name).__name__}")
    if action == "drop" and not options and name not in router.view.by_name:
        await asyncio.wait([router.refresh()], timeout=timeout_ms / 4000)  # to learn its id
    deadline_ms = router.calls.now_ms() + timeout_ms

    async def send(
        command: str, fields: tuple[object, ...], epoch: int, left_ms: float
    ) -> AdminResponse | Failure:
        try:
            return await send_command(router, command, fields, epoch, left_ms)
        except Unavailable as error:  # the command may have been decided anyway
            return error.failure._replace(unknown=True)

    failure = await decide_table_change(
        action,
        name,
        format_options(options),
        send=send,
        get_tables=lambda: KnownTables(router.view.ring.epoch, router.view.by_name.values()),
        left_ms=lambda: max(deadline_ms - router.calls.now_ms(), 1.0),
    )
    if failure is not None:
        is_refused = failure.code is Code.INVALID_REQUEST
        raise _build_refusal(name, failure.message) if is_refused else failure.error()


async def change_transactional(
    router: Router, change: Callable[[], Awaitable[object]], timeout_ms: float, advice: str
) -> None:
    """Run a change of a transactional table within a timeout. `advice` is the timeout's text."""
    deadline_ms = router.calls.now_ms() + timeout_ms
    try:
        with limit_table_change(lambda: deadline_ms - router.calls.now_ms()):
            async with asyncio.timeout(timeout_ms / 1000):
                await change()
    except TimeoutError:
        raise Failure(Code.DEADLINE_EXCEEDED, advice, unknown=True).error() from None


def format_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return a table's settings as the nodes take them."""
    options = {name: to_builtin(value) for name, value in options.items()}
    if isinstance(codec := options.get("codec"), Codec):
        options["codec"] = name_format(codec)
    if isinstance(ttl := options.get("ttl"), timedelta):
        ttl = ttl.total_seconds()
    if is_number(ttl):
        options["ttl"] = f"{ttl}".removesuffix(".0") + "s"
    return options


def _build_refusal(name: str, text: str) -> InvalidRequest:
    error = InvalidRequest(text)
    if text.startswith(f"table {name} already exists"):
        error = TableExists(text)
    elif text.startswith("no table is called"):
        error = UnknownTable(text)
    error.kind = InvalidRequest.kind  # what released commands print in their JSON
    return error


def list_gaining_nodes(table: TableConfig, options: dict[str, Any], rings: Rings) -> set[str]:
    """Return the members on which an alteration may put new replicas of a table."""
    if not options.get("regions"):
        return {*rings.members} if type(n := options.get("n")) is int and n > table.n else set()
    try:
        wanted, held = dict(parse_regions("regions", options["regions"])), dict(table.regions)
    except ConfigError:
        return set()  # the nodes explain it
    regions = [r for r in rings.ring.regions if wanted.get(r.name, 0) > held.get(r.name, 0)]
    return {node for region in regions for node in region.members}


def describe_tables(router: Router) -> dict[str, dict[str, Any]]:
    """Return each table's settings by name, and whether it is in a quorum transition."""
    tables = {}
    for table in router.view.tables.values():
        value = {**get_effective_settings(table), "regions": dict(table.regions)}
        value["quorum"] = "global" if table.is_global else "local"
        for name in ("codec", "pr"):
            if value[name] is None:
                del value[name]
        if not table.regions:
            del value["regions"], value["quorum"]
        elif previous := _find_previous_regions(table, router.view.ring):
            value["moving_from"] = previous
        tables[str(value.pop("name"))] = {**value, "settling": table.is_settling}
    return tables


def _find_previous_regions(table: TableConfig, ring: Ring) -> dict[str, int]:
    """Return the replicas by region from which a table is moving; none if it is not."""
    before, after = table.sides
    counts = {name: count_in(before, slot) for name, slot in ring.slots if before != after}
    return {name: count for name, count in counts.items() if count}
