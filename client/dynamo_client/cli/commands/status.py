"""`dynamo status`, `hints` and `ring`."""

import os
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
import typer

from dynamo.config import format_regions
from dynamo.errors import InvalidRequest
from dynamo.model.placements import build_placement
from dynamo.model.system_tables import map_visible_names
from dynamo.model.types import NodeId, PartitionId
from dynamo.ring import partition_of, token_of
from dynamo.ring.joint import Rings
from dynamo.ring.placement import slots_of
from dynamo.ring.workers import count_workers, merge_ring
from dynamo.toolkit.health.reports import OpenRestore
from dynamo.toolkit.health.restores import describe_restore
from dynamo_client.cli.application import app
from dynamo_client.cli.key_names import KeyNames, fetch_key_names
from dynamo_client.cli.output import DONE, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.cli.worker_status import merge_statuses
from dynamo_client.database import Database
from dynamo_client.table_kinds import find_model

SKEW_REPORTED_MS = 100
"""Smaller clock differences are not shown, because network delay can cause them."""


@app.command()
def status(context: typer.Context) -> None:
    """Show node health, tables, hot keys and clock skew."""
    run(context, _report_status)


@app.command()
def hints(context: typer.Context) -> None:
    """Show the hints stored for unreachable nodes."""
    run(context, _report_hints)


@app.command()
def ring(
    context: typer.Context,
    table: Annotated[str | None, typer.Argument(help="The table of KEY.")] = None,
    key: Annotated[str | None, typer.Argument(help="Show this partition key's owners.")] = None,
) -> None:
    """Show how many partitions each node owns, or the owners of one key."""
    if table is None:
        run(context, _report_ring)
    elif not key:
        raise typer.BadParameter("give a KEY after the table")
    else:
        run(context, lambda db: _report_owners(db, table, key))


async def _report_owners(db: Database, name: str, key: str) -> CommandResult:
    """While a partition moves, both its old and its new owners are listed."""
    if await find_model(db, name):
        raise InvalidRequest(f"{name!r} is a transactional table; the console shows its owners")
    table, rings = db.view().table(name), db.view().rings
    partition = partition_of(token_of(table.id, os.fsencode(key)), rings.ring.partitions)
    owners = list(rings.owners(partition, table.placement))
    report = {"table": name, "key": key, "partition": partition, "owners": owners}
    return CommandResult(DONE, report, [f"partition {partition}, on {', '.join(owners)}"])


async def _report_status(db: Database) -> CommandResult:
    report = await db.status()
    rows: list[tuple[str, ...]]
    rows = [("node", "address", "state", "peers", "seen as", "in flight", "to rebuild", "build")]
    nodes = merge_statuses(report["nodes"])
    for name, node in nodes.items():
        peers = node.get("peers", {})
        up = sum(state == "up" for state in peers.values())
        rows.append(
            (
                name,
                node["address"],
                node["state"] + (f" ({node['reason']})" if "reason" in node else ""),
                f"{up} of {len(peers)} up" if peers else "",
                describe_peer_views(name, nodes),
                str(node.get("operations_in_flight", "")),
                str(node.get("partitions_missing", "")),
                node.get("build", ""),
            )
        )
    if db.view().rings.has_workers:
        counts = ["{} of {} up".format(*node["workers"]) for node in nodes.values()]
        rows = [
            (*row[:3], at, *row[3:]) for row, at in zip(rows, ["workers", *counts], strict=True)
        ]
    rows = _add_regions(rows, db.view().rings)
    tables = [
        _describe_table(name, report["tables"][stored], is_transactional=name != stored)
        for name, stored in map_visible_names(report["tables"]).items()
    ]
    head = f"cluster {report['cluster']}, ring epoch {report['ring_epoch']}"
    visible = {stored: name for name, stored in map_visible_names(report["tables"]).items()}
    hot = {item["table"] for node in nodes.values() for item in node.get("hottest", ())}
    names = await fetch_key_names(db, [visible[table] for table in hot if table in visible])
    remarks = [*describe_restores(nodes), *describe_skew(nodes)]
    remarks += describe_hot_keys(nodes, visible, names)
    return CommandResult(DONE, report, [head, "", *format_columns(rows), "", *tables, *remarks])


def _add_regions(rows: Sequence[tuple[str, ...]], rings: Rings) -> list[tuple[str, ...]]:
    """Insert a column after the nodes' names, if the cluster has regions."""
    if not rings.ring.regions:
        return list(rows)
    regions = [rings.region_of(NodeId(row[0])) for row in rows[1:]]
    column = ["region", *(region.name if region else "" for region in regions)]
    return [(row[0], cell, *row[1:]) for row, cell in zip(rows, column, strict=True)]


def _describe_table(name: str, table: dict[str, Any], is_transactional: bool) -> str:
    quorums = f"table {name}: N/R/W {table['n']}/{table['r']}/{table['w']}"
    if regions := table.get("regions"):
        is_global = table["quorum"] == "global" or table["conflict_rule"] == "strong"
        quorums += f", {'global' if is_global else 'local'} in {format_regions(regions.items())}"
    if is_transactional:
        return f"{quorums}, transactional"
    ttl = f", ttl {table['ttl']}" if table["ttl"] else ""
    return f"{quorums}, {table['conflict_rule']}, {_quorum_kind(table)}{ttl}"


def _quorum_kind(table: dict[str, Any]) -> str:
    if table["conflict_rule"] == "strong":
        return "majorities"
    if table.get("pr") is not None:
        return f"sloppy, PR={table['pr']}"
    return "sloppy" if table["sloppy"] else "strict"


def describe_restores(nodes: dict[str, Any]) -> list[str]:
    """Describe each unfinished restore, and the ways to end it."""
    reported = [each for node in nodes.values() for each in node.get("restores", ())]
    restores = dict.fromkeys(msgspec.convert(reported, list[OpenRestore]))
    return [f"{each.problem}. {each.remedy}" for each in map(describe_restore, restores)]


def describe_skew(nodes: dict[str, Any]) -> list[str]:
    """Describe the largest clock difference: `clocks: n2 is 320 ms ahead of n1`."""
    pairs = [
        (ms, other, name) if ms > 0 else (-ms, name, other)
        for name, node in nodes.items()
        for other, view in node.get("members", {}).items()
        if (ms := view.get("clock_ahead_ms"))
    ]
    apart_ms, ahead, behind = max(pairs, default=(0, "", ""))
    report = f"clocks: {ahead} is {apart_ms:.0f} ms ahead of {behind}"
    return [report] if apart_ms >= SKEW_REPORTED_MS else []


def describe_hot_keys(nodes: dict[str, Any], visible: dict[str, str], names: KeyNames) -> list[str]:
    """Describe each node's most requested keys: `hot at n1: cart alice, 31% (5200/s)`."""
    lines = []
    for name, node in nodes.items():
        for item in node.get("hottest", ()):
            table, key = (
                visible.get(item["table"], item["table"]),
                "(key shown only in its regions)",
            )
            if item["key"]:
                key = names.format(table, item["key"], item["sort_key"])
            lines.append(
                f"hot at {name}: {table} {key}, {item['share']:.0%} ({item['per_second']}/s)"
            )
    return lines


def describe_peer_views(name: str, nodes: dict[str, Any]) -> str:
    """Describe how peers see a node, worst first: `suspect to n2 for 12 s; alive to n3 …`.

    `silent` means alive according to gossip only, `unsteady` flapping, `stopped` shut down cleanly.
    """
    views: dict[str, dict[str, float]] = {
        state: {} for state in ("stopped", "dead", "suspect", "unsteady", "silent", "alive")
    }
    for other, report in nodes.items():
        view = report.get("members", {}).get(name)
        if view is not None:
            state = "stopped" if view["state"] == "left" else view["state"]
            label = {("alive", False): "silent", ("suspect", True): "unsteady"}.get(
                (state, view["answers"]), state
            )
            views[label][other] = view["for_s"]
    return "; ".join(
        f"{state} to {', '.join(observers) if len(observers) < 4 else len(observers)} "
        f"for {max(observers.values()):.0f} s"
        for state, observers in views.items()
        if observers
    )


async def _report_hints(db: Database) -> CommandResult:
    nodes = (await db.status())["nodes"]
    stored = {name: node["hints"] for name, node in nodes.items() if node.get("hints")}
    rows = [("kept by", "for", "hints")]
    rows += [
        (name, owner, str(n)) for name, counts in stored.items() for owner, n in counts.items()
    ]
    report = {
        "hints": stored,
        "bytes": {name: nodes[name]["hints_bytes"] for name in stored},
        "silent": [name for name, node in nodes.items() if "hints" not in node],
    }
    notes = tuple(f"{name} is unreachable" for name in report["silent"])
    return CommandResult(DONE, report, format_columns(rows) if stored else ["no hints"], notes)


async def _report_ring(db: Database) -> CommandResult:
    current = db.ring()
    n = current.n_max
    rows: list[tuple[str, ...]] = [("node", "host", "zone", "weight", "first", f"of the first {n}")]
    if current.regions:
        rows = [(*rows[0][:4], "first in region", "owns")]
    firsts = build_placement((region.slot, 1) for region in current.regions) or 1
    members = []
    nodes, counts = merge_ring(current), count_workers(current.members)
    first, replicas = slots_of(nodes, firsts), slots_of(nodes, nodes.widest)
    for name, host, zone, weight in nodes.members:
        rows.append((name, host, zone or "-", f"{weight:g}", str(first[name]), str(replicas[name])))
    if nodes is not current:
        cells = ["workers", *(str(counts[member.node]) for member in nodes.members)]
        rows = [(*row, cell) for row, cell in zip(rows, cells, strict=True)]
    first, replicas = slots_of(current, firsts), slots_of(current, current.widest)
    for member in current.members:
        slots = {"first": first[member.node], "replica": replicas[member.node]}
        members.append(member._asdict() | slots)
        if region := current.region_of(member.node):
            members[-1]["region"] = region.name
    report = {
        "epoch": current.epoch,
        "partitions": current.partitions,
        "n_max": n,
        "members": members,
        "preference_lists": [
            list(current.preference_list(PartitionId(at), current.widest))
            for at in range(current.partitions)
        ],
    }
    head = f"ring epoch {current.epoch}, {current.partitions} partitions"
    lines = format_columns(_add_regions(rows, Rings(current)))
    return CommandResult(DONE, report, [head, "", *lines])
