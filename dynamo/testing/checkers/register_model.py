"""The sequential specification of a strong item: a versioned compare-and-set register."""

from typing import NamedTuple

from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.checkers.linearizability import Call


class Asked(NamedTuple):
    """A put or a delete (`payload` None) of the `expected` version, or a read."""

    payload: bytes | None = None
    expected: int = ANY_VERSION
    is_read: bool = False
    touches: bool = False
    """Whether the call only extends the TTL."""
    ends: bool = False
    """Marks a pseudo-call: the payload's TTL may expire at any moment, or never."""


class Told(NamedTuple):
    verdict: Verdict
    version: int
    payload: bytes | None = None


class Shown(NamedTuple):
    changes: int
    payload: bytes | None

    @property
    def version(self) -> int:
        """The version that readers see: 0 if there is no value."""
        return 0 if self.payload is None else self.changes


NEVER_CHANGED = Shown(0, None)

RegisterCall = Call[Asked, Told]


def step(state: Shown, call: RegisterCall) -> Shown | None:
    """Return the state after the call, or None if its result is impossible."""
    asked, told = call.asked, call.told
    current = (state.version, state.payload)
    if asked.ends:
        return Shown(state.changes + 1, None) if state.payload == asked.payload else None
    if asked.is_read:
        return state if told is None or told[1:] == current else None
    if asked.touches:
        return state if told is None or told.version == state.version else None
    if asked.expected not in (ANY_VERSION, state.version):
        return state if told is None or told == (Verdict.CONFLICT, *current) else None
    after = Shown(state.changes + 1, asked.payload)
    fits = told is None or told[:2] == (Verdict.APPLIED, after.changes)
    return after if fits else None
