"""What each command does, as coroutines from a database to an answer; how it is said is apart."""

from collections.abc import Sequence
from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.inputs.json_files import parse_json
from dynamo.ring import Ring
from dynamo_client.cli.commands import strong
from dynamo_client.cli.output import (
    DONE,
    NOT_APPLIED,
    NOT_FOUND,
    UNKNOWN,
    context_text,
    lenient,
    shown,
)
from dynamo_client.cli.result import CommandResult, Target, touched
from dynamo_client.database import Database
from dynamo_client.item import Item


async def get(db: Database, target: Target, r: int | None, blocking_repair: bool) -> CommandResult:
    """All live values of an item."""
    if db.is_strong(target.table):
        return await strong.get(db, target)
    table = db.table(target.table, lenient(), strict=target.strict)
    item = await table.get(
        target.key, sort_key=target.sort_key, r=r, blocking_repair=blocking_repair
    )
    told = {
        **target.as_json(),
        "found": item.found,
        "values": item.values,
        "context": context_text(item.context),
    }
    if not item.found:
        return CommandResult(NOT_FOUND, told, [], (f"{target.key!r} is not in {target.table}",))
    if len(item.values) == 1:
        return CommandResult(DONE, told, [shown(item.value)])
    merge = "a put with this --context takes the place of all of them"
    return CommandResult(DONE, told, _siblings(item), (merge,))


STORED_AS_TEXT = "stored as a text; --json-value stores the list or object that it says"


async def put(
    db: Database,
    target: Target,
    value: Any,
    context: bytes | None,
    blind: bool,
    w: int | None,
    if_version: int | None = None,
    ttl: str | None = None,
) -> CommandResult:
    """Write in place of what `context` covers, of what is there now, or of nothing."""
    notes = (STORED_AS_TEXT,) if _reads_like_json(value) else ()
    if db.is_strong(target.table):
        answer = await strong.put(db, target, value, if_version, ttl)
        return answer._replace(notes=answer.notes or notes)
    _only_strong(target, if_version)
    table = db.table(target.table, lenient(), strict=target.strict)
    if context is None and not blind:
        context = (await table.get(target.key, sort_key=target.sort_key)).context
    after = await table.put(target.key, value, context, sort_key=target.sort_key, w=w, ttl=ttl)
    return _applied(target, after)._replace(notes=notes)


def _reads_like_json(value: Any) -> bool:
    """Whether it is a text that looks like a list or an object."""
    if not isinstance(value, str) or value[:1] not in ("[", "{"):
        return False
    try:
        parse_json(value)
    except ValueError:
        return False
    return True


async def touch(
    db: Database, target: Target, ttl: str | None, w: int | None, if_version: int | None
) -> CommandResult:
    """Let what is there live on."""
    if db.is_strong(target.table):
        return await strong.touch(db, target, ttl, if_version)
    _only_strong(target, if_version)
    found = await db.table(target.table).touch(target.key, ttl=ttl, sort_key=target.sort_key, w=w)
    return touched(target, found)


async def delete(
    db: Database,
    target: Target,
    context: bytes | None,
    blind: bool,
    w: int | None,
    if_version: int | None = None,
) -> CommandResult:
    """Remove what `context` covers, or all that is there now."""
    if db.is_strong(target.table):
        return await strong.delete(db, target, if_version)
    _only_strong(target, if_version)
    table = db.table(target.table, lenient(), strict=target.strict)
    if context is None and not blind:
        item = await table.get(target.key, sort_key=target.sort_key)
        context = item.context
        if not item.found:
            told = {**target.as_json(), "outcome": "not found", "context": context_text(context)}
            return CommandResult(NOT_FOUND, told, [], (f"{target.key!r} is not in {target.table}",))
    after = await table.delete(target.key, context or b"", sort_key=target.sort_key, w=w)
    return _applied(target, after)


async def outcome(db: Database, operation_id: str) -> CommandResult:
    """What became of a write."""
    state = await db.outcome(operation_id)
    status = {"applied": DONE, "not applied": NOT_APPLIED}.get(state, UNKNOWN)
    return CommandResult(status, {"operation_id": operation_id, "outcome": state}, [state])


async def status(db: Database) -> CommandResult:
    """How each node is."""
    told = await db.status()
    rows = [("node", "address", "state", "peers", "to them", "in flight", "to rebuild")]
    for name, node in told["nodes"].items():
        peers = node.get("peers", {})
        up = sum(state == "up" for state in peers.values())
        rows.append(
            (
                name,
                node["address"],
                node["state"] + (f" ({node['reason']})" if "reason" in node else ""),
                f"{up} of {len(peers)} up" if peers else "",
                seen(name, told["nodes"]),
                str(node.get("operations_in_flight", "")),
                str(node.get("partitions_missing", "")),
            )
        )
    tables = [
        f"table {name}: N/R/W {table['n']}/{table['r']}/{table['w']}, {table['conflict_rule']}, "
        + ("majorities" if table["conflict_rule"] == "strong" else _reach(table["sloppy"]))
        + (f", ttl {table['ttl']}" if table["ttl"] else "")
        for name, table in told["tables"].items()
    ]
    head = f"cluster {told['cluster']}, ring epoch {told['ring_epoch']}"
    remarks = [*skew(told["nodes"]), *hottest(told["nodes"])]
    return CommandResult(DONE, told, [head, "", *columns(rows), "", *tables, *remarks])


SKEW_TOLD_MS = 100
"""Clocks that differ by less are not worth a line: a busy network looks the same."""


def skew(nodes: dict[str, Any]) -> list[str]:
    """The two clocks that differ most: `clocks: n2 is 320 ms ahead of n1`."""
    pairs = [
        (ms, other, name) if ms > 0 else (-ms, name, other)
        for name, node in nodes.items()
        for other, view in node.get("members", {}).items()
        if (ms := view.get("clock_ahead_ms"))
    ]
    apart_ms, ahead, behind = max(pairs, default=(0, "", ""))
    told = f"clocks: {ahead} is {apart_ms:.0f} ms ahead of {behind}"
    return [told] if apart_ms >= SKEW_TOLD_MS else []


def hottest(nodes: dict[str, Any]) -> list[str]:
    """The keys that nodes are asked for most: `hot at n1: cart alice, 31% (5200/s)`."""
    return [
        f"hot at {name}: {item['table']} {shown(item['key'])}"
        + (f" {shown(item['sort_key'])}" if item["sort_key"] else "")
        + f", {item['share']:.0%} ({item['per_second']}/s)"
        for name, node in nodes.items()
        for item in node.get("hottest", ())
    ]


def seen(name: str, nodes: dict[str, Any]) -> str:
    """What a node is to the others, the worst first: `suspect to n2 for 12 s; alive to n3 …`.
    One that is known to live by hearsay only is `silent`, one that comes and goes `unsteady`, a
    member that said goodbye as it ended `stopped`."""
    views: dict[str, dict[str, float]] = {
        state: {} for state in ("stopped", "dead", "suspect", "unsteady", "silent", "alive")
    }
    for other, report in nodes.items():
        view = report.get("members", {}).get(name)
        if view is not None:
            state = "stopped" if view["state"] == "left" else view["state"]
            word = {("alive", False): "silent", ("suspect", True): "unsteady"}.get(
                (state, view["answers"]), state
            )
            views[word][other] = view["for_s"]
    return "; ".join(
        f"{state} to {', '.join(to) if len(to) < 4 else len(to)} for {max(to.values()):.0f} s"
        for state, to in views.items()
        if to
    )


async def hints(db: Database) -> CommandResult:
    """Which node keeps how many hints for whom."""
    nodes = (await db.status())["nodes"]
    kept = {name: node["hints"] for name, node in nodes.items() if node.get("hints")}
    rows = [("kept by", "for", "hints")]
    rows += [(name, owner, str(n)) for name, of in kept.items() for owner, n in of.items()]
    told = {
        "hints": kept,
        "bytes": {name: nodes[name]["hints_bytes"] for name in kept},
        "silent": [name for name, node in nodes.items() if "hints" not in node],
    }
    notes = tuple(f"{name} does not answer" for name in told["silent"])
    return CommandResult(DONE, told, columns(rows) if kept else ["no hints"], notes)


async def ring(db: Database) -> CommandResult:
    """Who holds what."""
    held = db.ring()
    n = held.n_max
    rows = [("node", "host", "zone", "weight", "first", f"of the first {n}")]
    members = []
    for member in held.members:
        first, among = (
            len(held.primaries_of(member.node, 1)),
            len(held.primaries_of(member.node, n)),
        )
        rows.append(
            (
                member.node,
                member.host,
                member.zone or "-",
                f"{member.weight:g}",
                str(first),
                str(among),
            )
        )
        members.append({**member._asdict(), "first": first, "replica": among})
    told = {
        "epoch": held.epoch,
        "partitions": held.partitions,
        "n_max": n,
        "members": members,
        "preference_lists": _lists(held),
    }
    head = f"ring epoch {held.epoch}, {held.partitions} partitions"
    return CommandResult(DONE, told, [head, "", *columns(rows)])


def columns(rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Rows as aligned lines; the first row is the heading."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip()
        for row in rows
    ]


def _only_strong(target: Target, if_version: int | None) -> None:
    if if_version is not None:
        raise InvalidRequest(f"{target.table} is no strong table: its items have no versions")


def _reach(sloppy: bool) -> str:
    return "sloppy" if sloppy else "strict"


def _applied(target: Target, context: bytes) -> CommandResult:
    told = {**target.as_json(), "outcome": "applied", "context": context_text(context)}
    return CommandResult(DONE, told, ["applied"])


def _siblings(item: Item) -> list[str]:
    """All concurrent values, and the context that covers them."""
    lines = [f"{len(item.values)} siblings:"]
    lines += [f"{number}: {shown(value)}" for number, value in enumerate(item.values, 1)]
    lines.append(f"context: {context_text(item.context)}")
    return lines


def _lists(ring: Ring) -> list[list[str]]:
    return [[*owners[: ring.n_max]] for owners in ring.owners]
