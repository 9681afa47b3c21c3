"""Judges a drill, with the checkers of the other chaos tests where they apply.

The writes to local tables that a destroyed region acknowledged within its reported lag count as
unknown: they may be lost. Every other acknowledged write must have been applied exactly once.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from dynamo.records.codec import live_payloads
from dynamo.testing.checkers import register_model
from dynamo.testing.checkers.linearizability import is_linearizable
from dynamo.testing.checkers.register_model import RegisterCall
from dynamo_bench.chaos.checks.audit import ReplicaRead
from dynamo_bench.chaos.checks.history import HistoryChecker
from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.load.journal import JournalEntry, KeyRef
from dynamo_bench.chaos.regions.history import (
    BASKET,
    DIGIT_BASE,
    GROUPS,
    HOT_COUNTER,
    LEDGER,
    PROFILE,
    UNITS,
    Attempt,
    ClientHistory,
    FinalValues,
    Service,
)
from dynamo_bench.chaos.regions.recovery import RTO_S_MAX, Destruction, Outage, Rpo, measure_rto
from dynamo_bench.chaos.transactions.checks import check_history, judge
from dynamo_bench.chaos.transactions.history import FinalState, History

CONVERGED = "all regions converge"
NOT_RESURRECTED = "no deleted or replaced value returns, and no other is missing"
COUNTED_ONCE = "no increment counts twice"
LOCAL_KEPT = "no local write older than the reported lag is lost"
GLOBAL_KEPT = "no global write is lost"
LINEARIZABLE = "strong items are linearizable"
NOT_OVERSOLD = "nothing is oversold"
CHARGED_ONCE = "nothing is charged twice"
RESIDENT = "the canary stays in its region"
AVAILABLE = f"service resumes within {RTO_S_MAX:g} s"
HEALTHY = "no process fails"

STAMP_MARGIN_S = 0.01
"""An lww stamp has a resolution of 1 ms, and may be raised above those that its writer saw."""
ALLOWED_TIMES = {"ok": (1,), "unknown": (0, 1), "not applied": (0,)}


class Evidence(NamedTuple):
    clients: Mapping[str, ClientHistory]
    outages: Sequence[Outage]
    destruction: Destruction | None
    replicas: Mapping[KeyRef, Mapping[str, ReplicaRead]]
    values: FinalValues
    transactions: FinalState


class DrillChecker:
    def __init__(self, evidence: Evidence) -> None:
        self._evidence, self._values = evidence, evidence.values
        self._steps: dict[str, list[JournalEntry]] = defaultdict(list)
        self._attempts: dict[str, list[Attempt]] = defaultdict(list)
        for client in evidence.clients.values():
            for step in client.steps:
                is_local_write = step.table != LEDGER and step.kind == "write"
                is_excused = is_local_write and self._may_be_lost(client, step)
                self._steps[step.table].append(
                    step._replace(status="unknown") if is_excused else step
                )
            for each in client.attempts:
                is_excused = each.kind in ("local", "increment") and self._may_be_lost(client, each)
                self._attempts[each.kind].append(
                    each._replace(status="unknown") if is_excused else each
                )

    def list_verdicts(self) -> list[Verdict]:
        done = Counter(a.kind for each in self._attempts.values() for a in each if a.status == "ok")
        local_steps = len(self._steps[BASKET]) + len(self._steps[PROFILE])
        calls = sum(map(len, self._merge_registers().values()))
        sold_out = sum(len(orders) == UNITS for orders in self._values["sale"].values())
        rto_s = max(
            (s for _, by_service in self.list_rtos() for s in by_service.values()), default=0
        )
        checks = (
            (NOT_RESURRECTED, self._check_local_values(), f"{local_steps:,} reads and writes"),
            (COUNTED_ONCE, self._check_double_counts(), f"{done['increment']:,} increments"),
            (
                LOCAL_KEPT,
                self._check_local_losses(),
                f"{done['local'] + done['increment']:,} writes",
            ),
            (
                GLOBAL_KEPT,
                self._check_global_writes(),
                f"{done['global'] + done['strong']:,} items",
            ),
            (LINEARIZABLE, self._check_registers(), f"{calls:,} calls"),
            (NOT_OVERSOLD, self._check_sales(), f"{done['sale']} sales, {sold_out} times sold out"),
            (CHARGED_ONCE, self._check_charges(), f"{done['transaction']:,} charges"),
            (AVAILABLE, self._check_rtos(), f"at most {rto_s:.1f} s"),
        )
        histories = [client.transactions for client in self._evidence.clients.values()]
        attempts = [attempt for each in histories for attempt in each.attempts]
        merged = History(GROUPS, attempts, {}, min(each.extended_at for each in histories))
        return [*(judge(*c) for c in checks), *check_history(merged, self._evidence.transactions)]

    def list_rtos(self) -> list[tuple[Outage, dict[Service, float]]]:
        outages, clients = self._evidence.outages, self._evidence.clients
        return [(outage, measure_rto(outage, clients)) for outage in outages]

    def measure_rpo(self) -> Rpo | None:
        if (destruction := self._evidence.destruction) is None:
            return None
        lost = [
            each.ended
            for client in self._evidence.clients.values()
            for each in client.attempts
            if each.kind in ("local", "increment") and each.key != HOT_COUNTER
            if each.status == "ok" and not self._count_effects(each)
        ]
        measured_s = destruction.at - min([destruction.at, *lost])
        return Rpo(destruction.at - destruction.watermark, measured_s, len(lost))

    def _may_be_lost(self, client: ClientHistory, write: Attempt | JournalEntry) -> bool:
        destruction = self._evidence.destruction
        if write.status != "ok" or destruction is None:
            return False
        return destruction.may_lose(client, write.began, write.ended)

    def _count_effects(self, attempt: Attempt) -> int:
        value = self._values[attempt.kind][attempt.key]
        if attempt.kind == "increment":
            return int(value // attempt.value % DIGIT_BASE)
        if attempt.kind == "sale":
            return int(value.count(attempt.value))
        return int(value[0] if attempt.kind == "transaction" else value)

    def _find_miscounted(self, *kinds: str, too: str = "") -> Iterator[str]:
        """Describe the writes that were applied `too` "often" or "rarely"; by default both."""
        for attempt in (a for kind in kinds for a in self._attempts[kind] if a.key != HOT_COUNTER):
            times, allowed = self._count_effects(attempt), ALLOWED_TIMES[attempt.status]
            if times not in allowed and too in ("", "often" if times > max(allowed) else "rarely"):
                yield f"{attempt} was applied {times} times"

    def _count_hot_increments(self, *statuses: str) -> int:
        increments = self._attempts["increment"]
        return sum(each.key == HOT_COUNTER and each.status in statuses for each in increments)

    def _check_double_counts(self) -> Iterator[str]:
        yield from self._find_miscounted("increment", "local", too="often")
        total, most = (
            self._values["increment"][HOT_COUNTER],
            self._count_hot_increments("ok", "unknown"),
        )
        if total > most:
            yield f"the hot counter is {total} after at most {most} increments"

    def _check_local_losses(self) -> Iterator[str]:
        yield from self._find_miscounted("increment", "local", too="rarely")
        total, least = self._values["increment"][HOT_COUNTER], self._count_hot_increments("ok")
        if total < least:
            yield f"the hot counter is {total} after at least {least} increments"

    def _check_local_values(self) -> Iterator[str]:
        yield from self._check_siblings(BASKET, is_local=True)
        writes = defaultdict(list)
        for step in self._steps[PROFILE]:
            if step.kind == "write" and step.status != "not applied":
                writes[step.ref].append(step)
        for ref, steps in writes.items():
            for node, read in self._evidence.replicas[ref].items():
                yield from _check_last_writer(steps, live_payloads(read.decoded(), "lww"), node)

    def _check_global_writes(self) -> Iterator[str]:
        yield from self._find_miscounted("global", "strong")
        yield from self._check_siblings(LEDGER, is_local=False)

    def _check_siblings(self, table: str, *, is_local: bool) -> list[str]:
        """A read of a local table may be stale, like one of a sloppy table."""
        disruptions = [at for each in self._evidence.outages for at in (each.began, each.ended)]
        final = {
            ref: {node: read.record for node, read in reads.items()}
            for ref, reads in self._evidence.replicas.items()
            if ref[0] == table
        }
        checker = HistoryChecker([table] if is_local else [], disruptions, checks_retried=True)
        return checker.check(self._steps[table], [], final).violations

    def _merge_registers(self) -> dict[str, list[RegisterCall]]:
        merged: dict[str, list[RegisterCall]] = defaultdict(list)
        for client in self._evidence.clients.values():
            for key, calls in client.registers.items():
                merged[key] += calls
        return merged

    def _check_registers(self) -> Iterator[str]:
        for key, calls in self._merge_registers().items():
            if not is_linearizable(
                _drop_implied_reads(calls), register_model.INITIAL_STATE, register_model.step
            ):
                yield f"no order explains the {len(calls)} calls on {key}"

    def _check_sales(self) -> Iterator[str]:
        sold = Counter(each.key for each in self._attempts["sale"] if each.status == "ok")
        for article, units in sold.items():
            if units > UNITS:
                yield f"{units} units of {article} were sold, of {UNITS}"
        yield from self._find_miscounted("sale")

    def _check_charges(self) -> Iterator[str]:
        yield from self._find_miscounted("transaction")
        for key, (one, other) in self._values["transaction"].items():
            if one != other:
                yield f"the two items of {key} were charged {one} and {other} times"

    def _check_rtos(self) -> Iterator[str]:
        for outage, by_service in self.list_rtos():
            for service, seconds in by_service.items():
                if seconds > RTO_S_MAX:
                    yield f"{outage.fault}: a client had no {service} write for {seconds:.1f} s"


def _drop_implied_reads(calls: Sequence[RegisterCall]) -> list[RegisterCall]:
    """Keep the reads of each version that end first and begin last, to shorten the search.

    A version is current during one interval, which overlaps all its reads if it overlaps those two.
    """
    reads = defaultdict(list)
    for call in calls:
        if call.request.is_read:
            reads[call.result].append(call)
    kept = [call for call in calls if not call.request.is_read]
    for same in reads.values():
        kept += {min(same, key=lambda call: call.ended), max(same, key=lambda call: call.began)}
    return kept


def _check_last_writer(
    writes: Sequence[JournalEntry], payloads: tuple[bytes, ...], node: str
) -> Iterator[str]:
    """The final value, or its absence, must be due to a write that no later one outlived."""
    last = max((each.began for each in writes if each.status == "ok"), default=None)
    if last is None and not payloads:
        return
    ends = [each.ended for each in writes if each.payloads == payloads]
    if not ends or max(ends) + STAMP_MARGIN_S < (last or 0.0):
        name = f"{writes[0].table}/{writes[0].key.decode()}"
        yield f"{node} ends with {payloads or 'nothing'} for {name}, despite a write at {last}"
