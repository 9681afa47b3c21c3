"""Administrative commands: membership changes and table creation, alteration and removal.

A majority of members decides each command. The sender learns the resulting epoch before it returns;
the nodes announce it to other clients.
"""

import asyncio
from contextlib import suppress
from datetime import timedelta
from typing import Any

from dynamo.errors import Code, Failure, InvalidRequest, Unavailable, UnknownTable
from dynamo.limits import ConfigError
from dynamo.messages.membership import (
    ADD_REGION,
    ADMIN_REQUEST,
    ADMIN_RESPONSE,
    INIT_REGION,
    REGION_COMMANDS,
    AdminResponse,
)
from dynamo.model.effective_tables import get_settings
from dynamo.model.placements import count_in
from dynamo.model.table_config import TableConfig, parse_regions
from dynamo.model.table_effects import has_taken_effect
from dynamo.ring.joint import Rings
from dynamo.ring.ring import Member, Ring
from dynamo.transactions.errors import TableExists
from dynamo.util.builtin_types import is_number, to_builtin
from dynamo.wire.frames import pack_message
from dynamo_client._cluster.router import Router
from dynamo_client._requests.single import DirectCall

RETRY_PAUSE_S = 0.05
"""The pause before retrying a command that is undecided, lost its epoch or found the node busy."""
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
        raise Failure(
            Code.NOT_SERVING, "no node is reachable; check that the cluster is up"
        ).error()
    body = (action, epoch, fields)
    call = DirectCall(router.calls, peer, ADMIN_REQUEST, ADMIN_RESPONSE, now_ms + timeout_ms, body)
    response = await router.calls.run(call, now_ms, ahead=True)
    if isinstance(response, Failure):
        raise response.error()
    assert isinstance(response, AdminResponse), "expected an AdminResponse"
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
    also repeated while the node is busy, or if an epoch that changed only tables came first: the
    nodes decide such epochs automatically.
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
        await asyncio.sleep(RETRY_PAUSE_S)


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
        await asyncio.sleep(RETRY_PAUSE_S)
        with suppress(Unavailable):
            response = await send_command(router, action, fields, epoch, left_ms())
            if response.verdict == "won":
                return response
    after, latest = router.view.rings, router.view.ring.epoch
    if latest <= epoch or before.ring.epoch != epoch:
        return first
    if _shows_change(after, action, fields) and not _shows_change(before, action, fields):
        text = f"epoch {epoch + 1} is decided: {action} {fields[0]}"
        return first._replace(verdict="won", epoch=latest, text=text)
    if latest == epoch + 1 and action != "cancel" and _outline(after) == _outline(before):
        text = f"another change won epoch {latest}"
        return first._replace(verdict="lost", epoch=latest, text=text)
    return first._replace(epoch=latest)


def _shows_change(rings: Rings, action: str, fields: tuple[object, ...]) -> bool:
    """Return whether the ring, or its target, is as a command would leave it. False if unknown."""
    ring = rings.target or rings.ring
    weights = {member.node: member.weight for member in ring.members}
    if action in ("join", "leave"):
        return (fields[0] in weights) == (action == "join")
    if action == "replace":
        return fields[0] not in weights and fields[1] in weights
    if action == "weight":
        return any(fields == each for each in weights.items())
    if action in REGION_COMMANDS:
        is_present = any(region.name == fields[0] for region in ring.regions)
        return is_present == (action in (INIT_REGION, ADD_REGION))
    return False


def _outline(rings: Rings) -> list[object]:
    """Return what a membership command changes, and a table command does not."""
    return [(ring.members, [region.name for region in ring.regions]) for ring in rings.both]


def _list_members(router: Router) -> set[tuple[Member, ...]]:
    """Return the members of the ring and, if they differ, those of its target."""
    return {ring.members for ring in router.view.rings.both}


async def change_table(
    router: Router, action: str, name: str, options: dict[str, Any], timeout_ms: float
) -> None:
    """Create, alter or drop a table, retrying until it is decided or the timeout ends.

    Raises InvalidRequest if it is rejected, Unavailable if there is no majority or a membership
    change outlasts the timeout.
    """
    if not isinstance(name, str):
        raise InvalidRequest(f"a table name must be str, not {type(name).__name__}")
    options = format_options(options)
    fields: tuple[object, ...] = (name, options)
    if action == "drop":  # send the id, so that a retry cannot drop a re-created table
        if not options and name not in router.view.by_name:
            await asyncio.wait([router.refresh()], timeout=timeout_ms / 4000)
        known = router.view.by_name.get(name)
        options = options or ({} if known is None else {"id": known.id})
        fields = (name, *options.values())
    deadline_ms, maybe_applied, undecided = router.calls.now_ms() + timeout_ms, False, ""
    while True:
        left_ms = max(deadline_ms - router.calls.now_ms(), 1.0)
        try:
            response = await send_command(router, f"{action} table", fields, 0, left_ms)
        except Unavailable as error:  # the command may have been decided anyway
            verdict, text, maybe_applied = "lost", str(error), True
        else:
            verdict, text = response.verdict, response.text
        if verdict == "open":
            maybe_applied, undecided = True, text
        table, refusal = router.view.by_name.get(name), text if verdict == "refused" else ""
        if verdict == "won" or (
            maybe_applied and has_taken_effect(action, options, table, refusal=refusal)
        ):
            return
        if verdict == "refused":
            raise _build_refusal(name, text)
        # An attempt without time for its answer would make a known outcome unknown.
        if deadline_ms - router.calls.now_ms() <= 2 * RETRY_PAUSE_S * 1000:
            raise Failure(Code.NOT_SERVING, undecided or text, unknown=maybe_applied).error()
        await asyncio.sleep(RETRY_PAUSE_S)


def format_options(options: dict[str, Any]) -> dict[str, Any]:
    """Return a table's settings as the nodes take them."""
    options = {name: to_builtin(value) for name, value in options.items()}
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
        value = {**get_settings(table), "regions": dict(table.regions)}
        value["quorum"] = "global" if table.is_global else "local"
        if table.codec is None:
            del value["codec"]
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
