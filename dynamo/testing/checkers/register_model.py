"""The sequential specification of a strong item: a versioned compare-and-set register."""

from typing import NamedTuple

from dynamo.strong.register import ANY_VERSION, Verdict
from dynamo.testing.checkers.linearizability import Call


class RegisterRequest(NamedTuple):
    """A put or a delete (`payload` None) of the `expected` version, or a read."""

    payload: bytes | None = None
    expected: int = ANY_VERSION
    is_read: bool = False
    is_touch: bool = False
    """Whether the call only extends the TTL."""
    is_expiry: bool = False
    """Marks a pseudo-call: the payload's TTL may expire at any moment, or never."""


class RegisterResult(NamedTuple):
    verdict: Verdict
    version: int
    payload: bytes | None = None


class RegisterState(NamedTuple):
    changes: int
    payload: bytes | None

    @property
    def version(self) -> int:
        """The version that readers see: 0 if there is no value."""
        return 0 if self.payload is None else self.changes


INITIAL_STATE = RegisterState(0, None)

RegisterCall = Call[RegisterRequest, RegisterResult]


def step(state: RegisterState, call: RegisterCall) -> RegisterState | None:
    """Return the state after the call, or None if its result is impossible."""
    request, result = call.request, call.result
    current = (state.version, state.payload)
    if request.is_expiry:
        return RegisterState(state.changes + 1, None) if state.payload == request.payload else None
    if request.is_read:
        return state if result is None or result[1:] == current else None
    if request.is_touch:
        return state if result is None or result.version == state.version else None
    if request.expected not in (ANY_VERSION, state.version):
        return state if result is None or result == (Verdict.CONFLICT, *current) else None
    after = RegisterState(state.changes + 1, request.payload)
    fits = result is None or result[:2] == (Verdict.APPLIED, after.changes)
    return after if fits else None
