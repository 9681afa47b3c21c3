"""Terminal and JSON output of a chaos run. The other drills use its verdicts and counts too."""

from collections.abc import Mapping, Sequence

from rich.console import Console
from rich.table import Table
from rich.text import Text

from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.load.windows import ChangeStats, FaultStats, Window
from dynamo_bench.chaos.plan import ChaosPlan, ChaosResult
from dynamo_bench.harness.output import numeric_columns

SHOWN_MAX = 20
"""Violations and error messages shown in the terminal; JSON has all of them."""

MARKS = {True: Text("yes", "green"), False: Text("NO", "bold red"), None: Text("?", "yellow")}


def show(out: Console, outcome: ChaosResult) -> None:
    _show_windows(out, outcome.windows, outcome.faults)
    _show_faults(out, outcome.faults)
    for each in outcome.faults:
        if each.changes:
            _show_changes(out, each.changes)
    for message in _summarize(outcome):
        out.print(message, soft_wrap=True)
    for message, count in outcome.totals.messages.most_common(SHOWN_MAX):
        out.print(Text("  failed", "bold red"), f"{count:,} × {message}", soft_wrap=True)
    violations = outcome.check_result.violations
    for violation in violations[:SHOWN_MAX]:
        out.print(Text("  violation", "bold red"), violation, soft_wrap=True)
    if len(violations) > SHOWN_MAX:
        out.print(f"  and {len(violations) - SHOWN_MAX:,} more", soft_wrap=True)
    out.print()


def show_verdicts(out: Console, verdicts: Sequence[Verdict]) -> None:
    for claim, holds, because in verdicts:
        out.print(MARKS[holds], Text(f" {claim}: {because}"), soft_wrap=True)


def format_counts(counts: Mapping[str, int]) -> str:
    return ", ".join(f"{name} {count:,}" for name, count in sorted(counts.items()))


def _summarize(outcome: ChaosResult) -> list[str]:
    totals = outcome.totals
    failed = totals.unexcused.total() + totals.excused.total()
    reached = ""
    if outcome.maximum is not None:
        reached = f"A closed loop reached {outcome.maximum:,.0f} operations/s. "
    lines = [
        f"{reached}The open loop ran at {outcome.rate:,.0f} operations/s. "
        "Latencies are measured from each operation's scheduled start.",
        f"{totals.succeeded:,} operations succeeded, {failed:,} failed after up to 5 s of retries. "
        f"{outcome.end.unknown} writes have an unknown outcome.",
    ]
    lines += [f"Skipped: {what}." for what in outcome.skipped]
    return lines


def as_json(plan: ChaosPlan, outcome: ChaosResult) -> dict[str, object]:
    check_result = outcome.check_result
    return {
        "seed": plan.schedule.seed,
        "nodes": plan.nodes,
        "secure": plan.secure,
        "maximum_ops_per_s": None if outcome.maximum is None else round(outcome.maximum, 1),
        "rate_per_s": round(outcome.rate, 1),
        "windows": [_window(window) for window in outcome.windows],
        "faults": [_fault(each) for each in outcome.faults],
        "left_out": outcome.skipped,
        "checked": {
            "reads": check_result.reads,
            "writes": check_result.writes,
            "rebuilding_answers": check_result.watched,
            "replica_records": check_result.replicas,
        },
        "violations": check_result.violations,
        "succeeded": outcome.totals.succeeded,
        "failed": {
            "while_at_most_one_copy_was_hurt": dict(outcome.totals.unexcused),
            "while_too_many_copies_were_dead": dict(outcome.totals.excused),
        },
        "failures": dict(outcome.totals.messages),
        "unknown_writes": outcome.end.unknown,
        "health": None if outcome.health is None else outcome.health._asdict(),
        "hints_left": outcome.end.hints,
        "items": None if outcome.end.items is None else outcome.end.items._asdict(),
    }


def _show_windows(out: Console, windows: Sequence[Window], faults: Sequence[FaultStats]) -> None:
    table = Table(
        "seconds", *numeric_columns("ops/s", "p50 ms", "p99 ms", "failed"), "active faults"
    )
    for window in windows:
        active = [
            each.injected.fault.name
            for each in faults
            if each.began < window.ends and window.begins < each.healed
        ]
        table.add_row(_span(window), *_cells(window), ", ".join(active))
    out.print(table)


def _show_faults(out: Console, faults: Sequence[FaultStats]) -> None:
    table = Table(
        "fault", "window", *numeric_columns("ops/s", "p50 ms", "p99 ms", "failed"), "note"
    )
    for each in faults:
        fault = each.injected.fault
        if each.changes:
            caught_up = ""
        elif each.caught_up_s is None:
            caught_up = "still behind at the end of the quiet period"
        else:
            caught_up = f"caught up {each.caught_up_s:.1f} s after healing"
        table.add_row(fault.name, "before", *_cells(each.before), "")
        for number, window in enumerate(each.during):
            note = "" if number else each.injected.note
            table.add_row("", f"during {_span(window)}", *_cells(window), note)
        table.add_row("", "after", *_cells(each.after), caught_up, end_section=True)
    out.print(table)


def _show_changes(out: Console, changes: Sequence[ChangeStats]) -> None:
    heads = numeric_columns("s", "moved", "planned", "least", "ops/s", "p50 ms", "p99 ms", "failed")
    table = Table("change", *heads, "note")
    for change, window, _ in changes:
        table.add_row(
            change.what,
            f"{window.ends - window.begins:.1f}",
            f"{change.moved:,}",
            f"{change.planned:,}",
            f"{change.least:,}",
            *_cells(window),
            change.failure or (change.killed and f"{change.killed} was killed meanwhile"),
        )
    out.print(table)


def _cells(window: Window) -> tuple[str, str, str, Text]:
    stats = window.stats
    failed = Text(str(window.failed), "bold red" if window.failed else "")
    return f"{stats.ops_per_s:,.0f}", f"{stats.p50_ms:.1f}", f"{stats.p99_ms:.1f}", failed


def _span(window: Window) -> str:
    return f"{window.begins:.0f}-{window.ends:.0f}"


def _window(window: Window) -> dict[str, object]:
    return {
        "begins_s": round(window.begins, 1),
        "ends_s": round(window.ends, 1),
        **window.stats.as_json(),
    }


def _fault(each: FaultStats) -> dict[str, object]:
    fault = each.injected.fault
    return {
        "kind": fault.kind,
        "node": fault.node,
        "detail": fault.detail.strip(),
        "began_s": round(each.began, 1),
        "healed_s": round(each.healed, 1),
        "before": _window(each.before),
        "during": [_window(window) for window in each.during],
        "after": _window(each.after),
        "caught_up_s": None if each.caught_up_s is None else round(each.caught_up_s, 2),
        "note": each.injected.note,
        **({"changes": [_change(change) for change in each.changes]} if each.changes else {}),
    }


def _change(each: ChangeStats) -> dict[str, object]:
    change = each.change
    return {
        "what": change.what,
        "slots_moved": change.moved,
        "slots_planned": change.planned,
        "slots_least": change.least,
        "copies_told": dict(change.reported),
        "failure": change.failure,
        "killed": change.killed,
        "was_under_load": each.was_under_load,
        "figures": _window(each.window),
    }
