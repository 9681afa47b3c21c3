"""Submit membership changes and report their progress."""

import asyncio
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec import ValidationError, convert
from msgspec.structs import replace

from dynamo.errors import Code, DynamoError, Failure, InvalidRequest
from dynamo.membership.reconfiguration.candidates import Candidate
from dynamo.membership.reconfiguration.plan import list_nodes
from dynamo.membership.reconfiguration.targets import list_automatic
from dynamo.messages.admin.codec import encode_command, parse_if_valid
from dynamo.messages.admin.commands import JoinNode, LeaveNode, ReplaceNode, SetMembers
from dynamo.messages.membership import UNCHANGED, AdminResponse
from dynamo.model.types import NodeId
from dynamo.model.workers import group_by_node, node_of, one_per_node
from dynamo.ring.joint import Rings, leaving
from dynamo.toolkit.health.leavers import find_held_hints
from dynamo.toolkit.health.reports import NodeStatus, fetch_report
from dynamo_client.cli.member_outcome import is_applied
from dynamo_client.cli.output import DONE, NOT_APPLIED, print_text
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import choose_change_timeout_ms
from dynamo_client.cli.table_move import wait_until_settled
from dynamo_client.database import Database

if TYPE_CHECKING:
    from dynamo_client.cli.force_preview import ForcePreview

POLL_S = 0.25
REPORT_INTERVAL_S = 5.0
"""The interval between progress lines when stderr is not a terminal."""
SILENCE_S = 30.0
"""How long a wait continues while no node reports its status."""
JOIN_PATIENCE_S = 30.0
"""How long a wait continues for nodes that ask to join, while no change adds them."""
SHRINK_TIMEOUT_MS = 60_000
FORCE_ATTEMPTS = 5
"""Nodes that have just started decide epochs to regain their votes, which outdates a preview."""
COMPLETE = "the change is complete"
REBALANCING_ACTIONS = {"join", "leave", "replace", "weight", "hosts", "members"}


async def commit(
    db: Database,
    action: str,
    fields: Sequence[object],
    epoch: int | None,
    wait: bool,
    *,
    accepts_loss: bool = False,
) -> CommandResult:
    """Submit a change and, with `wait`, follow it to completion.

    Raises InvalidRequest if it may lose acknowledged writes, unless the operator `accepts_loss`.
    """
    match command := parse_if_valid(action, fields):
        case LeaveNode(leaver) | ReplaceNode(leaver):
            print_text((), await check_lost_copies(db, [leaver], accepts_loss=accepts_loss))
        case SetMembers(removed=removed) if removed:
            print_text((), await check_lost_copies(db, removed, accepts_loss=accepts_loss))
    response = await _submit(db, action, fields, epoch, wait)
    report = {"verdict": response.verdict, "epoch": response.epoch, "text": response.text}
    if response.verdict != "won":
        causes = await _explain_undecided(db) if response.verdict == "open" else []
        verdict = f"{response.verdict}: {response.text}"
        return CommandResult(NOT_APPLIED, report, [], (verdict, *causes))
    if wait:
        note = await _check_outcome(db, command, await wait_for_completion(db))
        report["epoch"] = db.ring().epoch
        if note:
            return CommandResult(NOT_APPLIED, report, [response.text], (note,))
        return CommandResult(DONE, {**report, "complete": True}, [response.text, COMPLETE])
    notes = _format_unreachable(db, await _fetch_nodes(db))
    if action in REBALANCING_ACTIONS and (response.text != UNCHANGED or db.target()):
        notes.append("data is moving; follow it with `dynamo transfers --wait`")
    return CommandResult(DONE, report, [response.text], tuple(notes))


async def _check_outcome(db: Database, command: object, final_epoch: int) -> str:
    """Return why a change that has ended does not count as applied; empty if it does."""
    deadline_s = time.monotonic() + SILENCE_S
    while True:
        with suppress(DynamoError):  # A slow node must not make a finished change look failed.
            await db.tables()  # It fetches the ring.
        if is_applied(command, db.ring()):
            return ""
        if db.ring().epoch >= final_epoch:
            return "another command has cancelled or changed the target; see `dynamo ring`"
        if time.monotonic() >= deadline_s:
            return "the change has ended, but its result could not be fetched; see `dynamo ring`"
        await asyncio.sleep(POLL_S)


def list_candidates(nodes: dict[str, dict[str, Any]]) -> dict[str, Candidate]:
    """Return the nodes that wait to join, according to any member's status."""
    entries = [entry for node in nodes.values() for entry in node.get("candidates", ())]
    return {each["name"]: Candidate.parse(each) for each in entries if each["name"] not in nodes}


async def apply_own_settings(
    db: Database, command: JoinNode | ReplaceNode, *, has_weight: bool
) -> JoinNode | ReplaceNode:
    """Fill in the weight and the workers, which the command's wire form cannot omit."""
    node, ring = command.node, db.target() or db.ring()
    if candidate := list_candidates(await _fetch_nodes(db)).get(node.name):
        node = node._replace(weight=candidate.settings.node.weight)
        command = replace(command, workers=command.workers or candidate.settings.workers)
    elif joined := (list_nodes(db.ring()) | list_nodes(ring)).get(NodeId(node.name)):
        node = node._replace(weight=joined.member.weight)
    elif not node.zone and any(member.zone for member in ring.members):
        warning = (
            f"warning: {node.name} has not contacted the cluster, so its zone is unknown; start it "
            "first or pass --zone, or else check it later with `dynamo doctor`"
        )
        print_text((), [warning])
    return command if has_weight else replace(command, node=node)


async def check_lost_copies(
    db: Database, leavers: Collection[str], *, accepts_loss: bool
) -> list[str]:
    """Warn of unreachable nodes to be removed, including those that are leaving already.

    Raises InvalidRequest if they may have every copy of a write, unless that loss is accepted.
    """
    try:
        nodes = await _fetch_nodes(db) if leavers else {}
    except DynamoError:  # a failed check must not prevent the change
        return []
    removed = {*leavers, *leaving(db.ring(), db.target())}
    down = one_per_node(at for at in nodes if at in removed and nodes[at]["state"] == "unreachable")
    warnings = [
        f"warning: {leaver} cannot hand over its data, so removing it counts as a lost "
        "disk; if another disk was lost while it was away, bring it back first "
        "(`dynamo member cancel` undoes a removal in progress)"
        for leaver in down
    ]
    exposed = sorted(
        table.name
        for table in db.view().tables.values()
        if table.sloppy and not table.is_strong and table.w_least <= len(down)
    )
    if exposed:
        risk = (
            f"{', '.join(down)} may hold every copy of acknowledged writes to these sloppy "
            f"tables: {', '.join(exposed)}. A node that is only cut off still accepts writes. "
            "Reconnect it to keep those writes, or stop it and commit with --yes to give them up"
        )
        if not accepts_loss:
            raise InvalidRequest(risk)
        warnings.append(f"warning: {risk}")
    return warnings


def list_held_hints(db: Database, rings: Rings, nodes: dict[str, dict[str, Any]]) -> list[str]:
    """Return why the nodes that leave `rings` may wait for their hints."""
    try:
        statuses = convert(nodes, dict[str, NodeStatus])
    except ValidationError as error:  # a failed check must not fail the command
        return [f"could not check the hints of leaving nodes: {error}"]
    findings = find_held_hints(rings, db.view().tables.values(), statuses)
    return [f"{each.problem}. {each.remedy}" for each in findings]


async def _explain_undecided(db: Database) -> list[str]:
    try:
        lines = _format_unreachable(db, await _fetch_nodes(db))
    except DynamoError:  # must not hide that the change may still be decided
        return []
    remedy = "a change needs a majority of the members; `dynamo doctor` says how to restore it"
    return [*lines, remedy] if lines else []


def choose_shrink_timeout_ms(db: Database) -> float:
    """Return the timeout of a command that waits for the system tables to shrink first."""
    return max(SHRINK_TIMEOUT_MS, choose_change_timeout_ms(db))


async def _submit(
    db: Database, action: str, fields: Sequence[object], epoch: int | None, wait: bool
) -> AdminResponse:
    """Before a cluster shrinks, its nodes are busy lowering the N of the system tables."""
    submit = partial(
        db.change_members, action, *fields, epoch=epoch, timeout_ms=choose_change_timeout_ms(db)
    )
    if action not in ("leave", "weight", "members"):
        return await submit()
    if not wait:
        return await submit(timeout_ms=choose_shrink_timeout_ms(db))
    reported = ""
    while (response := await submit()).verdict == "busy":
        if response.text != reported:
            reported = response.text
            print_text((), [f"waiting: {reported}"])
        await asyncio.sleep(POLL_S)
    return response


class _Refusal(NamedTuple):
    preview: ForcePreview
    result: CommandResult


async def force(
    db: Database, named: Sequence[str], yes: bool, refusals: Sequence[_Refusal] = ()
) -> CommandResult:
    """List what forcing may lose or, with `yes`, force. Serving nodes cannot be declared lost.

    One that has rebuilt a lost disk serves, but counts as lost until it has a vote again. A node's
    name stands for those of its workers that do not serve. A reverted one counts as lost while it
    serves only plain tables.
    """
    nodes = await _fetch_nodes(db)
    change = _current_change(nodes)
    running = {
        name
        for name, node in nodes.items()
        if node["state"] in ("serving", "full", "restoring")
        and not (node.get("waits_for_vote") or node.get("partitions_missing"))
    }
    stopped = group_by_node(name for name in nodes if name not in running)
    lost = [*dict.fromkeys(each for name in named for each in stopped.get(NodeId(name), [name]))]
    serving = [node for node in lost if node in running]
    if serving:
        refused = f"still serving: {', '.join(serving)}; name only members that are lost"
        return CommandResult(NOT_APPLIED, {"change": change, "not_lost": serving}, [], (refused,))
    if change is None and not lost:
        nothing = "no change is under way; name the members that are permanently lost"
        return CommandResult(NOT_APPLIED, {"change": None}, [], (nothing,))
    if unknown := [node for node in lost if node not in nodes]:
        refused = (
            f"unknown member {', '.join(map(repr, unknown))}; the members are {', '.join(nodes)}"
        )
        verdict = {
            "verdict": "refused",
            "epoch": db.ring().epoch,
            "text": refused,
            "quarantined": {},
        }
        return CommandResult(
            NOT_APPLIED, {"change": change, "unknown": unknown, **verdict}, [], (refused,)
        )
    from dynamo_client.cli.force_preview import (
        preview_force,  # Imported late: it loads the planner.
    )

    preview = await preview_force(db, lost, nodes)
    stores = await _fetch_quarantined(db, nodes, lost)
    waiting = {} if change is None else change["waiting"]
    losses = [f"{count} partitions: {reason}" for reason, count in waiting.items()]
    losses += [] if change is None else change.get("blockers", [])
    losses += preview.losses
    report = {"losses": losses, "quarantined": stores, "effects": preview.effects}
    report["endangered_streams"] = preview.endangered_streams
    lines = ["members may use different rings until all have the forced epoch", *losses]
    lines += [*preview.notes, *_format_quarantined(stores)]
    if not yes:
        return CommandResult(
            NOT_APPLIED, {"change": change, **report}, lines, ("add --yes to confirm",)
        )
    if not refusals:
        print_text((), lines)
    elif change is not None or not preview.repeats(refusals[0].preview):
        return refusals[-1].result
    # Under another epoch, the command could do what these lines do not say.
    result = await commit(db, *encode_command(preview.command), preview.epoch, False)
    result = result._replace(json={**result.json, **report})
    is_outdated = result.json["verdict"] == "refused" and result.json["epoch"] != preview.epoch
    if is_outdated and change is None and len(refusals) + 1 < FORCE_ATTEMPTS:
        await asyncio.sleep(POLL_S)
        return await force(db, named, yes, [*refusals, _Refusal(preview, result)])
    return result


async def _fetch_quarantined(
    db: Database, nodes: dict[str, dict[str, Any]], names: Sequence[str]
) -> dict[str, list[str] | None]:
    """Return the quarantined stores of each named member; None if it does not report them."""

    async def fetch(name: str) -> list[str] | None:
        if nodes[name]["state"] == "unreachable":
            return None
        try:
            report = await fetch_report(partial(db.ask, NodeId(name)), nodes[name]["address"])
        except DynamoError:  # a failed check must not prevent the forcing
            return None
        return None if report.vitals is None else list(report.vitals.quarantined)

    members = [name for name in names if name in nodes]
    return dict(zip(members, await asyncio.gather(*map(fetch, members)), strict=True))


def _format_quarantined(stores: dict[str, list[str] | None]) -> list[str]:
    lines = [
        f"warning: {name} has quarantined {', '.join(paths)}; forcing can lose writes that are "
        f"only there, so stop {node_of(NodeId(name))} and run `dynamo-node recover` first"
        for name, paths in stores.items()
        if paths
    ]
    if unchecked := group_by_node(NodeId(name) for name in stores if stores[name] is None):
        lines.append(f"{', '.join(unchecked)} could not be checked for quarantined stores")
    return lines


async def transfers(db: Database, wait: bool) -> CommandResult:
    """Report the progress of the current change."""
    if wait:
        await wait_for_copies(db)
        while await _wait_for_next_join(db):
            await wait_for_copies(db)
    nodes = await _fetch_nodes(db)
    change = _current_change(nodes)
    copying = {name: node["transfers"] for name, node in nodes.items() if "transfers" in node}
    report = {"change": change, "nodes": copying}
    if change is None and (joining := _list_joining(db, nodes)):
        text = f"{', '.join(joining)} must still join; the log of each says what it waits for"
        return CommandResult(NOT_APPLIED if wait else DONE, {**report, "joining": joining}, [text])
    if change is None:
        settling = await _list_settling(db)
        text = f"copying {', '.join(settling)}" if settling else "no change is under way"
        return CommandResult(DONE, report, [text])
    lines = [
        *_format_progress(change),
        *_format_unreachable(db, nodes),
        *(
            f"  {name} has copied {node['copied']} of {node['of']}"
            for name, node in copying.items()
            if node["of"]
        ),
    ]
    return CommandResult(DONE, report, lines)


async def _wait_for_next_join(db: Database) -> bool:
    """Return whether another change has begun. Nodes that run with `--auto` start their own."""
    deadline_s = time.monotonic() + JOIN_PATIENCE_S
    while _current_change(nodes := await _poll_nodes(db)) is None:
        if not _list_joining(db, nodes) or time.monotonic() >= deadline_s:
            return False
        await asyncio.sleep(POLL_S)
    return True


def _list_joining(db: Database, nodes: dict[str, dict[str, Any]]) -> list[str]:
    return [each.node.name for each in list_automatic(list_candidates(nodes), db.ring())]


async def wait_for_copies(db: Database) -> None:
    """Wait for the current change and, with regions, until no table is being copied."""
    await wait_for_completion(db)
    while settling := await _list_settling(db):
        await wait_until_settled(db, settling[0], lambda line: print_text((), [line]))
        await wait_for_completion(db)


async def wait_for_completion(db: Database) -> int:
    """Show a progress bar, or periodic lines, until no change is in progress. Return the epoch."""
    # Imported late: Rich would add a fifth to the run time of `dynamo get`.
    from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

    from dynamo.toolkit.terminal.console import SafeConsole

    console, reported_s, last_unreachable = SafeConsole(stderr=True), float("-inf"), list[str]()
    columns = (TextColumn("{task.description}"), BarColumn(), TaskProgressColumn())
    is_terminal = console.is_terminal
    with Progress(*columns, console=console, transient=True, disable=not is_terminal) as progress:
        bar = progress.add_task("moving partitions")
        while (change := _current_change(nodes := await _poll_nodes(db))) is not None:
            unreachable = _format_unreachable(db, nodes)
            progress.update(
                bar,
                description=str(change["what"]).partition(" (")[0],
                total=change["partitions"],
                completed=change["ready"],
            )
            if is_terminal and unreachable != last_unreachable:
                last_unreachable = unreachable
                for line in unreachable:
                    console.print(line, highlight=False)
            if not is_terminal and time.monotonic() - reported_s >= REPORT_INTERVAL_S:
                reported_s = time.monotonic()
                print_text((), [*_format_progress(change), *unreachable])
            await asyncio.sleep(POLL_S)
    epoch = max(int(node.get("ring_epoch", 0)) for node in nodes.values())
    await _wait_until_adopted(db, nodes, epoch)
    return epoch


async def _wait_until_adopted(db: Database, nodes: dict[str, dict[str, Any]], epoch: int) -> None:
    """Wait until the running members that stay have `epoch`. Raises Unavailable if none gets it.

    The old members decide the final epoch, so at first only leaving ones may know it.
    """
    deadline_s = time.monotonic() + SILENCE_S
    while True:
        if db.ring().epoch < epoch:
            with suppress(DynamoError):
                await db.tables()  # It fetches the ring.
        members = db.ring().names
        epochs = {name: nodes.get(name, {}).get("ring_epoch", 0) for name in members}
        down = db._require_router().links.unreachable()
        behind = [name for name in members if epochs[name] < epoch]
        awaited = [name for name in behind if epochs[name] or name not in down]
        is_known = db.ring().epoch >= epoch and len(behind) < len(members)
        if is_known and not awaited:
            return
        if time.monotonic() >= deadline_s:
            break
        await asyncio.sleep(POLL_S)
        nodes = await _fetch_nodes(db)
    remedy = "keep the removed nodes running, and check `dynamo status`"
    if not is_known:
        problem = f"no remaining member has confirmed epoch {epoch}, which ends the change"
        raise Failure(Code.NOT_SERVING, f"{problem}; {remedy}").error()
    print_text((), [f"warning: epoch {epoch} is not confirmed by {', '.join(awaited)}; {remedy}"])


async def _list_settling(db: Database) -> list[str]:
    """With regions, moves and the copies after an eviction go on outside a membership change."""
    tables = await db.tables() if db.ring().regions else {}
    return [name for name, settings in tables.items() if settings["settling"]]


def _format_progress(change: dict[str, Any]) -> list[str]:
    ready = f"{change['ready']} of {change['partitions']} partitions are ready"
    return [
        f"epoch {change['epoch']}, {change['what']}: "
        f"{ready if change['partitions'] else 'no partition moves'}",
        *(f"  {count} wait: {reason}" for reason, count in change["waiting"].items()),
    ]


def _format_unreachable(db: Database, nodes: dict[str, dict[str, Any]]) -> list[str]:
    """List the unreachable nodes, and why the change cannot do without them."""
    names = one_per_node(name for name, node in nodes.items() if node["state"] == "unreachable")
    change = _current_change(nodes) if any("ring_epoch" in at for at in nodes.values()) else None
    blockers = [*(change or {}).get("blockers", []), *list_held_hints(db, db.view().rings, nodes)]
    return [
        f"  {name} at {nodes[name]['address']} cannot be reached: {nodes[name]['reason']}"
        for name in names
    ] + [f"  {line}" for line in blockers]


def _current_change(nodes: dict[str, dict[str, Any]]) -> dict[str, Any] | None:
    """Return the change in progress according to the member with the newest epoch."""
    newest = max(nodes.values(), key=lambda node: node.get("ring_epoch", 0))
    if "ring_epoch" not in newest:
        raise Failure(
            Code.NOT_SERVING, "no node reported its status; check `dynamo status`"
        ).error()
    change: dict[str, Any] | None = newest.get("change")
    return change


async def _poll_nodes(db: Database) -> dict[str, dict[str, Any]]:
    """Fetch the statuses until one arrives: nodes that are busy with a change may miss a poll."""
    deadline_s = time.monotonic() + SILENCE_S
    while True:
        nodes = await _fetch_nodes(db)
        if any("ring_epoch" in node for node in nodes.values()):
            return nodes
        if time.monotonic() >= deadline_s:
            reason = (
                f"no node has reported its status for {SILENCE_S:g} s; the change is not "
                "cancelled, so check `dynamo status`, then run `dynamo transfers --wait`"
            )
            raise Failure(Code.NOT_SERVING, reason).error()
        await asyncio.sleep(POLL_S)


async def _fetch_nodes(db: Database) -> dict[str, dict[str, Any]]:
    nodes: dict[str, dict[str, Any]] = (await db.status())["nodes"]
    return nodes
