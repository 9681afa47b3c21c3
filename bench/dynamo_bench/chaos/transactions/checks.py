"""Checks a history against the promises of transactional tables, without knowing their protocol.

Most checks search for an order of the requests that respects real time and explains every result.
With a group of items as the object, that is strict serializability. With one item it is
linearizability, to which that item's index results, or its log records, are then added.
"""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import pairwise
from math import inf
from typing import NamedTuple

from dynamo.testing.checkers.linearizability import Call, Undecided, is_linearizable
from dynamo_bench.chaos.checks.verdicts import Verdict
from dynamo_bench.chaos.transactions.history import (
    ACCOUNTS,
    EARLY,
    OPENING_BALANCE,
    Attempt,
    Change,
    FinalState,
    History,
    Item,
    Step,
    Value,
    list_items,
)

STATES_MAX = 2_000_000
"""The limit of one search, at which its verdict is inconclusive."""

CONSERVED = "transfers conserve the total"
ONCE = "no write is lost or applied twice"
LINEARIZABLE = "conditional writes are linearizable"
SERIALIZABLE = "transactions are serializable"
INDEXED = "indexes equal a scan"
LOGGED = "each change is in the log once, in order"
CLAIMS = (CONSERVED, ONCE, LINEARIZABLE, SERIALIZABLE, INDEXED, LOGGED)
RESTORED = "a snapshot restores whole transactions"
"""Holds if all the other claims do in a cluster that restored it."""


class _Request(NamedTuple):
    id: int
    steps: tuple[Step, ...]
    starts_log: bool = False
    """A pseudo-request, after which every change must be in the log."""
    ends_log: bool = False
    """A pseudo-request, by which every record must be explained."""


class _State(NamedTuple):
    values: tuple[Value | None, ...]
    records: int = 0
    is_logging: bool = False


_Call = Call[_Request, bool]


def check_history(history: History, final: FinalState) -> list[Verdict]:
    """Return a verdict for each claim."""
    checker = _Checker(history, final)
    done = Counter(each.kind for each in history.attempts if each.outcome == "done")
    records = [change for changes in final.logs.values() for change in changes]
    expiries = sum(change.is_expiry for change in records)
    unknown = sum(each.outcome == "unknown" for each in history.attempts)
    checks = (
        (CONSERVED, checker.check_totals, f"{history.groups} groups of accounts"),
        (ONCE, checker.check_trails, f"{done['write']:,} acknowledged, {unknown:,} unknown"),
        (LINEARIZABLE, checker.check_items, f"{len(checker.items)} items"),
        (SERIALIZABLE, checker.check_groups, f"{len(history.attempts):,} requests"),
        (INDEXED, checker.check_indexes, f"{done['query']:,} queries under faults, and at the end"),
        (LOGGED, checker.check_logs, f"{len(records):,} records, {expiries:,} of them expiries"),
    )
    return [judge(claim, check(), evidence) for claim, check, evidence in checks]


def judge(claim: str, problems: Iterable[str], evidence: str) -> Verdict:
    """Report the first problem, if any."""
    try:
        problem = next(iter(problems), None)
    except Undecided as error:
        return Verdict(claim, None, str(error))
    return Verdict(claim, problem is None, problem or evidence)


class _Checker:
    """Each `check_*` method yields the violations of one claim."""

    def __init__(self, history: History, final: FinalState) -> None:
        self._history, self._final, self._values = history, final, dict(final.scanned)
        self.items = [item for group in range(history.groups) for item in list_items(group)]
        self._writes: dict[int, list[Attempt]] = defaultdict(list)
        for attempt in history.attempts:
            if attempt.kind == "write":
                self._writes[attempt.id].append(attempt)
        self._calls = [*self._list_calls()]
        self._item_calls = _split_by_item(self._calls)

    def check_totals(self) -> Iterator[str]:
        for call in self._calls:
            seen = [
                step.operand.balance
                for step in call.request.steps
                if step.item.name in ACCOUNTS and isinstance(step.operand, Value)
            ]
            accounts = len(list_items(0, ACCOUNTS))
            if len(seen) == accounts and sum(seen) != accounts * OPENING_BALANCE:
                yield f"the total is {sum(seen)} in {_describe(call)}"

    def check_trails(self) -> Iterator[str]:
        trails = {item: Counter(value.trail) for item, value in self._values.items()}
        for id, attempts in self._writes.items():
            outcomes = {each.outcome for each in attempts}
            allowed = [{1}] if "done" in outcomes else [{0}, {1}][: 1 + ("unknown" in outcomes)]
            added = [step.item for step in attempts[0].steps if step.effect == "add"]
            times = {item: trails.get(item, Counter())[id] for item in added}
            if times and {*times.values()} not in allowed:
                yield f"#{id} was {' and '.join(sorted(outcomes))}; times applied: {times}"
            done_at = min((each.ended for each in attempts if each.outcome == "done"), default=inf)
            if any(each.outcome == "rejected" and each.began > done_at for each in attempts):
                yield f"#{id} succeeded, but was rejected when repeated with its token"

    def check_items(self) -> Iterator[str]:
        for item in self.items:
            yield from self._search([item], self._item_calls[item])

    def check_groups(self) -> Iterator[str]:
        groups = defaultdict(list)
        for call in self._calls:
            groups[call.request.steps[0].item.group].append(call)
        for group, calls in groups.items():
            yield from self._search(list_items(group), calls)

    def check_indexes(self) -> Iterator[str]:
        scanned, indexed = Counter(self._final.scanned), Counter(self._final.indexed)
        if scanned != indexed:
            yield f"the index lacks {[*scanned - indexed]} and adds {[*indexed - scanned]}"
        queries = [each for each in self._history.attempts if each.kind == "query"]
        for query in queries:
            found = [(each.item, each.operand) for each in query.steps if each.test == "equals"]
            balances = [value.balance for _, value in found if isinstance(value, Value)]
            is_unsorted = query.steps[0].item.table == EARLY and balances != sorted(balances)
            if is_unsorted or len(dict(found)) < len(found):
                yield f"query #{query.id} repeats items or is out of order: {found}"
        results = _split_by_item(_build_call(each, each.steps) for each in queries)
        for item, calls in results.items():
            yield from self._search([item], self._item_calls[item] + calls)

    def check_logs(self) -> Iterator[str]:
        records: dict[Item, list[Change]] = defaultdict(list)
        for shard, changes in self._final.logs.items():
            followed = self._history.followed.get(shard, [])
            if followed != changes[: len(followed)]:
                yield f"a consumer of {shard} read other records than a later one"
            if any(one.sequence >= other.sequence for one, other in pairwise(changes)):
                yield f"the sequence numbers of {shard} do not increase"
            for item in records.keys() & {change.item for change in changes}:
                yield f"{item} is in two shards"
            for change in changes:
                records[change.item].append(change)
        end = self._final.at + 1
        for item in self.items:
            start = -inf if item.table == EARLY else min(self._history.extended_at, end)
            bounds: list[_Call] = [
                Call(start, start, _Request(0, (), starts_log=True), True),
                Call(end, end, _Request(0, (), ends_log=True), True),
            ]
            for problem in self._search([item], self._item_calls[item] + bounds, records[item]):
                yield f"the log of {item} differs from its changes: {problem}"

    def _list_calls(self) -> Iterator[_Call]:
        for attempt in self._history.attempts:
            if attempt.kind == "read":
                yield _build_call(attempt, attempt.steps)
            # The tests of a cancelled transaction need not have been false at the same moment.
            for at in attempt.false_tests if attempt.outcome == "rejected" else ():
                test = attempt.steps[at]._replace(effect="keep", value=None, is_negated=True)
                yield _build_call(attempt, (test,))
        for attempts in self._writes.values():
            yield from self._merge_attempts(attempts)
        for group in range(self._history.groups):
            steps = [Step(item, "equals", self._values.get(item)) for item in list_items(group)]
            yield Call(self._final.at, self._final.at, _Request(0, tuple(steps)), True)

    def _merge_attempts(self, attempts: Sequence[Attempt]) -> Iterator[_Call]:
        """Yield the one write that these attempts may have made, and the expiry of its value."""
        possible = [each for each in attempts if each.outcome in ("done", "unknown")]
        if not possible:
            return
        # A write that hides an expired value deletes it first, which the expiry below stands for.
        steps = tuple(step._replace(hides_expired=False) for step in possible[0].steps)
        request, began = _Request(possible[0].id, steps), min(a.began for a in possible)
        ended = min((each.ended for each in possible if each.outcome == "done"), default=inf)
        added = [step.item for step in request.steps if step.effect == "add"]
        if ended == inf and added and not any(request.id in self._find_trail(a) for a in added):
            return
        yield Call(began, ended, request, True if ended < inf else None)
        for step in request.steps:
            if step.value and step.value.expires_s:
                expiry = Step(step.item, "written by", request.id, "expire")
                yield Call(began, inf, _Request(request.id, (expiry,)), None)

    def _find_trail(self, item: Item) -> tuple[int, ...]:
        value = self._values.get(item)
        return value.trail if value else ()

    def _search(
        self, items: Sequence[Item], calls: Sequence[_Call], log: Sequence[Change] | None = None
    ) -> Iterator[str]:
        places, placed = {item: at for at, item in enumerate(items)}, set[Hashable]()

        def advance(state: _State, call: _Call) -> _State | None:
            request, values, records = call.request, [*state.values], state.records
            for step in request.steps:
                old = values[places[step.item]]
                if not step.holds(old):
                    return None
                new = values[places[step.item]] = step.apply(old)
                if step.effect == "add" and old:  # the final trail leaves only one place for it
                    at = len(old.trail)
                    if self._find_trail(step.item)[at : at + 1] != (request.id,):
                        return None
                if log is not None and new != old:
                    if records < len(log) and log[records][2:] == (old, new, step[3] == "expire"):
                        records += 1
                    elif state.is_logging:
                        return None
            if request.ends_log and records < len(log or ()):
                return None
            placed.add(id(call))
            return _State(tuple(values), records, state.is_logging or request.starts_log)

        initial = _State((None,) * len(items))
        if not is_linearizable(calls, initial, advance, STATES_MAX, is_read=_is_read):
            unplaced = [call for call in calls if id(call) not in placed]
            yield f"no order explains {_describe(min(unplaced or calls, key=lambda c: c.ended))}"


def _is_read(request: _Request) -> bool:
    return not request.starts_log and all(step.effect == "keep" for step in request.steps)


def _build_call(attempt: Attempt, steps: tuple[Step, ...]) -> _Call:
    return Call(attempt.began, attempt.ended, _Request(attempt.id, steps), True)


def _split_by_item(calls: Iterable[_Call]) -> dict[Item, list[_Call]]:
    split = defaultdict(list)
    for call in calls:
        for item in dict.fromkeys(step.item for step in call.request.steps):
            steps = tuple(step for step in call.request.steps if step.item == item)
            split[item].append(call._replace(request=call.request._replace(steps=steps)))
    return split


def _describe(call: _Call) -> str:
    if call.request.ends_log:
        return "the last records"
    name = f"#{call.request.id}" if call.request.id else "the final scan"
    return f"{name} ({call.began:.4f} to {call.ended:.4f} s): {[*call.request.steps]}"
