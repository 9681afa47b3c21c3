"""What a strong item must look like to its clients: a register that changes one call at a time."""

from typing import NamedTuple

from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.checkers.linearizability import Call


class Asked(NamedTuple):
    """A put or a delete (`payload` None) of the `expected` version, or a read."""

    payload: bytes | None = None
    expected: int = ANY_VERSION
    is_read: bool = False
    touches: bool = False
    """The value is to live on."""
    ends: bool = False
    """Nobody asked: this payload has a time to live, which may be over by the clock of some node at
    any moment, or never."""


class Told(NamedTuple):
    """What its client heard."""

    verdict: Verdict
    version: int
    payload: bytes | None = None


class Shown(NamedTuple):
    """The register between two calls."""

    changes: int
    payload: bytes | None

    @property
    def version(self) -> int:
        """As readers are told: 0 where there is no value."""
        return 0 if self.payload is None else self.changes


NEVER_CHANGED = Shown(0, None)

RegisterCall = Call[Asked, Told]


def step(shown: Shown, call: RegisterCall) -> Shown | None:
    """The register after the call, None if its answer is wrong (dynamo.testing.checkers.linearizability)."""
    asked, told = call.asked, call.told
    there = (shown.version, shown.payload)
    if asked.ends:
        return Shown(shown.changes + 1, None) if shown.payload == asked.payload else None
    if asked.is_read:
        return shown if told is None or told[1:] == there else None
    if asked.touches:
        return shown if told is None or told.version == shown.version else None
    if asked.expected not in (ANY_VERSION, shown.version):
        return shown if told is None or told == (Verdict.CONFLICT, *there) else None
    after = Shown(shown.changes + 1, asked.payload)
    fits = told is None or told[:2] == (Verdict.APPLIED, after.changes)
    return after if fits else None
