"""Turns the results of a chaos run into pass, fail or inconclusive verdicts."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from dynamo_bench.chaos.checks.health import Health
from dynamo_bench.chaos.checks.history import HistoryResult
from dynamo_bench.chaos.load.cold_items import ColdItemsResult
from dynamo_bench.chaos.load.windows import WINDOW_S, FaultStats, OperationTotals
from dynamo_bench.chaos.schedule import JOIN_COUNTS, MEMBERS_KILL, TWO

P99_TIMES_MAX = 2.0
"""Allowed p99 relative to before a kill, once the node has been down for RECOVERY_S."""
RECOVERY_S = 5.0
REPAIR_SHARE_MAX = 0.001
"""Allowed hints and repairs per operation without faults; matches the node's own alarm."""
REPAIRS_SIGNIFICANT = 10
"""Fewer hints and repairs than this may come from a single pause and are inconclusive."""


class Verdict(NamedTuple):
    """The result of one check; `holds` is None if inconclusive.

    `claim` is the only identifier in JSON output, so its wording must stay stable.
    """

    claim: str
    holds: bool | None
    because: str


def have_passed(verdicts: Iterable[Verdict], *, accepts_inconclusive: bool = False) -> bool:
    return all(accepts_inconclusive if each.holds is None else each.holds for each in verdicts)


class FinalState(NamedTuple):
    """The state of the cluster after all faults are healed."""

    unknown: int
    """Writes whose outcome is still unknown."""
    differing: int
    """Keys whose owners still disagree."""
    silent: int
    """Replica reads without a response."""
    unreadable: int
    """Keys for which no replica responded."""
    converged_after_s: float | None
    """Time to converge after the load ended and faults were healed; None on timeout."""
    statuses: list[int]
    """Exit statuses of the nodes."""
    hints: int | None = 0
    """Undelivered hints; None if a node did not respond."""
    items: ColdItemsResult | None = None


def build_verdicts(
    history: HistoryResult,
    faults: Sequence[FaultStats],
    totals: OperationTotals,
    end: FinalState,
    health: Health | None = None,
) -> list[Verdict]:
    """Return all verdicts, most important first."""
    return [
        _check_safety(history, end),
        _check_availability(totals),
        _check_outcomes(end),
        _check_convergence(end),
        _check_hints(end),
        _check_repair_rate(health),
        *([_check_cold_items(end.items)] if end.items is not None else []),
        *(
            [_check_rebuild(history)]
            if any(f.injected.fault.kind == "wipe" for f in faults)
            else []
        ),
        *(_check_kill(each) for each in faults if each.injected.fault.kind in ("kill", "zone")),
        *(_check_sloppy_writes(each) for each in faults if each.injected.fault.kind == TWO),
        *(
            verdict(each)
            for each in faults
            if each.injected.fault.kind in JOIN_COUNTS
            for verdict in (_check_membership, _check_movement)
        ),
        _check_shutdown(end),
    ]


def _check_safety(history: HistoryResult, end: FinalState) -> Verdict:
    """One unresponsive replica is inconclusive; a key with no responsive replica is lost."""
    silent = f"; {end.silent:,} did not respond" if end.silent else ""
    if end.unreadable:
        silent += f", {end.unreadable:,} keys had no response at all"
    holds = history.holds and not end.unreadable
    return Verdict(
        "nothing acknowledged is lost, nothing denied is shown, siblings are exactly the "
        "concurrent writes, strict reads are regular",
        None if end.silent and holds else holds,
        f"{history.reads:,} reads, {history.writes:,} writes and {history.replicas:,} "
        f"replica records checked{silent}; "
        f"{len(history.violations):,} keys with a violation",
    )


def _check_availability(totals: OperationTotals) -> Verdict:
    failed = totals.unexcused.total()
    kinds = ", ".join(f"{kind}: {count:,}" for kind, count in sorted(totals.unexcused.items()))
    because = f"{failed:,} failed ({kinds})" if failed else "none failed"
    if totals.excused:
        because += f"; {totals.excused.total():,} more while too many replicas were down"
    return Verdict(
        "no operation fails for good while at most one copy of its key is hurt", not failed, because
    )


def _check_outcomes(end: FinalState) -> Verdict:
    because = f"{end.unknown:,} stay unknown" if end.unknown else "all outcomes resolved"
    return Verdict("what became of a write can be asked later", not end.unknown, because)


def _check_convergence(end: FinalState) -> Verdict:
    if end.converged_after_s is None:
        because = f"{end.differing:,} keys still differ after a minute"
    else:
        because = f"converged {end.converged_after_s:.1f} s after the end"
    return Verdict(
        "all replicas become alike by themselves", end.converged_after_s is not None, because
    )


def _check_hints(end: FinalState) -> Verdict:
    messages = {None: "a node did not report its hints", 0: "no hints remain"}
    because = messages.get(end.hints, f"{end.hints or 0:,} remain after a minute")
    holds = None if end.hints is None else not end.hints
    return Verdict("all hints are handed over once all nodes are back", holds, because)


def _check_repair_rate(health: Health | None) -> Verdict:
    claim = (
        f"in health hints and repairs are at most {REPAIR_SHARE_MAX * 100:g} % of the operations"
    )
    if health is None or not health.operations:
        return Verdict(claim, None, "no metrics or no operations before the first fault")
    because = (
        f"{health.share * 100:.2f} %, {health.hints:,} hints and {health.repairs:,} repairs in "
        f"{health.operations:,} operations before the first fault"
    )
    if health.share > REPAIR_SHARE_MAX and health.repair_work < REPAIRS_SIGNIFICANT:
        return Verdict(claim, None, f"{because}: too few to tell")
    return Verdict(claim, health.share <= REPAIR_SHARE_MAX, because)


def _check_cold_items(items: ColdItemsResult) -> Verdict:
    because = f"{items.right:,} of {items.written:,} were read from their owners as written"
    if items.examples:
        because += f"; {'; '.join(items.examples)}"
    return Verdict(
        "every item that was written before the load is there at the end",
        items.right == items.written,
        because,
    )


def _check_rebuild(history: HistoryResult) -> Verdict:
    return Verdict(
        "a node that lost its disk never denies what was acknowledged",
        not history.rebuild_violations if history.watched else None,
        f"{history.watched:,} reads from rebuilding nodes, {history.rebuild_violations} wrong",
    )


def _check_kill(fault: FaultStats) -> Verdict:
    """Check latency only while the node is down: its restart competes for the shared CPU."""
    claim = (
        f"{fault.injected.fault.name} under load: nothing fails within its deadline, and p99 is "
        f"back within {P99_TIMES_MAX:g} × of before after {RECOVERY_S:g} s"
    )
    failed = sum(window.failed for window in fault.during)
    before = fault.before.stats.p99_ms
    begins, ends = fault.began + RECOVERY_S, fault.began + fault.injected.fault.duration_s
    later = [
        window
        for window in fault.during
        if begins <= window.begins and window.begins + WINDOW_S <= ends
    ]
    if failed:
        return Verdict(claim, False, f"{failed} operations failed")
    if not later or not fault.before.stats.operations:
        return Verdict(claim, None, "nothing failed; the run is too short to check p99")
    worst = max(window.stats.p99_ms for window in later)
    because = f"nothing failed; p99 {before:.1f} ms before, {worst:.1f} ms while it was dead"
    return Verdict(claim, worst <= P99_TIMES_MAX * before, because)


def _check_sloppy_writes(fault: FaultStats) -> Verdict:
    """With two of three owners down, only sloppy writes must succeed; reads may fail."""
    succeeded, failed = fault.sloppy
    return Verdict(
        f"{fault.injected.fault.name} under load: sloppy puts succeed on fallback nodes",
        not failed if succeeded or failed else None,
        f"{succeeded:,} sloppy writes succeeded, {failed:,} failed",
    )


def _check_membership(fault: FaultStats) -> Verdict:
    claim = (
        f"{fault.injected.fault.name} under load: every change ends, and nothing fails meanwhile"
    )
    expected = len(fault.injected.fault.joining) + len(fault.injected.fault.leaving)
    failures = [each.change.failure for each in fault.changes if each.change.failure]
    if failures or len(fault.changes) < expected:
        done = len(fault.changes) - len(failures)
        because = f"{done} of {expected} changes completed; {'; '.join(failures)}"
        return Verdict(claim, False, because)
    failed = sum(window.failed for window in fault.during)
    if failed:
        return Verdict(claim, False, f"{failed} operations failed")
    if fault.injected.fault.kind == MEMBERS_KILL and not any(
        each.change.killed for each in fault.changes
    ):
        return Verdict(claim, None, "nothing failed, but the change was over before the kill")
    idle = sum(not each.was_under_load for each in fault.changes)
    if idle:
        because = f"nothing failed, but the load ended before {idle} of {expected} changes did"
        return Verdict(claim, None, because)
    done_in_s = fault.changes[-1].change.ended - fault.changes[0].change.began
    because = f"{expected} changes in {done_in_s:.1f} s, nothing failed"
    return Verdict(claim, True, because)


def _check_movement(fault: FaultStats) -> Verdict:
    """Compare the planned movement with the rings that the members actually hold."""
    changes = [each.change for each in fault.changes if not each.change.failure]
    wrong = [
        f"{each.what} was planned to move {each.planned} with a minimum of {each.least}, the rings "
        f"differ by {each.moved}, nodes reported transfers {dict(each.reported)}"
        for each in changes
        if not each.is_minimal
    ]
    moved = sum(each.moved for each in changes)
    return Verdict(
        "a change of members moves what was planned, and no plan could move less",
        not wrong if changes else None,
        "; ".join(wrong) or f"{moved:,} partition replicas in {len(changes)} changes",
    )


def _check_shutdown(end: FinalState) -> Verdict:
    clean = not any(end.statuses)
    because = "exit status 0" if clean else f"exit statuses {end.statuses}"
    return Verdict("all nodes stop cleanly at the end", clean, because)
