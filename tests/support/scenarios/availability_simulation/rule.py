"""Which calls must succeed.

A call must succeed if a quorum was healthy for HEALTHY_SHARE of its timeout, unless EXCEPTIONS
lists it. A quorum is healthy while at most one node is faulty. A node is faulty from the start of a
fault until its end or, if it has lost its links, until it has all of them again. `wear.py` keeps
the load below capacity.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import combinations
from math import inf
from typing import NamedTuple

from dynamo.testing.cluster.store import Violation
from dynamo_client import DynamoError, Unavailable

HEALTHY_SHARE = 0.75
UNNOTICED_MS = 30.0
"""A fault that began this long before a call counts as beginning during it."""


class Limitation(NamedTuple):
    """Calls that may end with an unknown outcome if a fault begins while they are in flight."""

    manual: str
    """How its entry begins in docs/reference/limitations.md."""
    calls: tuple[str, ...]
    needs_regions: bool = False


RESTRICTED_WRITES = tuple(
    f"restricted {verb}"
    for verb in (
        *("put", "update", "compare and set", "delete", "transact", "write"),
        *("batch put", "batch delete", "batch writer"),
    )
)
EXCEPTIONS = (
    Limitation("An increment of a CRDT counter", ("crdt counter add",)),
    Limitation("Reading `old`", ("restricted old value",)),
    Limitation("With regions", RESTRICTED_WRITES, needs_regions=True),
    Limitation("A command that creates or removes", ("cluster change role", "cluster change user")),
)


@dataclass
class Fault:
    kind: str
    node: str
    from_ms: float
    until_ms: float = inf
    closed_ms: float = inf
    """When a stopping node closed its connections, which a request may have crossed."""

    def __str__(self) -> str:
        return f"{self.kind} of {self.node} at {self.from_ms:.0f}-{self.until_ms:.0f} ms"


class FailedCall(NamedTuple):
    call: str
    load: str
    """The wear that it was part of."""
    from_ms: float
    until_ms: float
    error: DynamoError


class Unavailability(Violation):
    """Calls failed that the rule requires to succeed."""

    def __init__(self, message: str, failed: list[FailedCall]) -> None:
        super().__init__(message)
        self.failed = failed


class Checker:
    def __init__(self, timeout_ms: float, has_regions: bool = False) -> None:
        self._timeout_ms = timeout_ms
        self._exceptions = [each for each in EXCEPTIONS if has_regions or not each.needs_regions]
        self.faults: list[Fault] = []
        self.failed: list[FailedCall] = []

    def find_excuse(self, failed: FailedCall) -> str:
        """Return why the call was allowed to fail, or "" if it was not."""
        until_ms = max(failed.until_ms, failed.from_ms + self._timeout_ms)
        outage_ms = self._measure_outage_ms(failed.from_ms, until_ms)
        if outage_ms > (1 - HEALTHY_SHARE) * self._timeout_ms:
            return "no quorum"
        for each in self._exceptions:
            if failed.call in each.calls and _is_unknown(failed.error):
                from_ms = failed.from_ms - UNNOTICED_MS
                times_ms = [at for it in self.faults for at in (it.from_ms, it.closed_ms)]
                if any(from_ms <= at <= failed.until_ms for at in times_ms):
                    return failed.call
        return ""

    def check(self) -> None:
        """Raise Unavailability with the first failure of each call and error. Call it last."""
        if not (failed := [each for each in self.failed if not self.find_excuse(each)]):
            return
        kinds = [(each.call, each.load, type(each.error).__name__) for each in failed]
        lines = [f"{len(failed)} calls failed beside a healthy quorum"]
        for (call, load, error), count in Counter(kinds).items():
            first = failed[kinds.index((call, load, error))]
            faults = [each for each in self.faults if each.from_ms <= first.until_ms][-2:]
            lines.append(
                f"  {count} x {call} ({load}), first at {first.from_ms:.0f}-{first.until_ms:.0f} ms"
                f" after {' and '.join(map(str, faults)) or 'no fault'}: {error}: {first.error}"
            )
        raise Unavailability("\n".join(lines), failed)

    def _measure_outage_ms(self, from_ms: float, until_ms: float) -> float:
        """Return for how much of this time two nodes were faulty. Three never are."""
        overlaps = (
            min(one.until_ms, other.until_ms, until_ms) - max(one.from_ms, other.from_ms, from_ms)
            for one, other in combinations(self.faults, 2)
        )
        return sum(each for each in overlaps if each > 0)


def _is_unknown(error: DynamoError) -> bool:
    return isinstance(error, Unavailable) and error.failure.unknown
