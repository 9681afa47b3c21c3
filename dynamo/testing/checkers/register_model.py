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
    """Whether the call extends the TTL. It returns what a read would."""
    is_expiry: bool = False
    """Marks a pseudo-call: the payload's TTL may expire at any moment, or never."""


class RegisterResult(NamedTuple):
    verdict: Verdict
    version: int
    payload: bytes | None = None


class RegisterState(NamedTuple):
    changes: int
    payload: bytes | None
    is_exact: bool = True
    """False if the count may be higher, because no client has seen it since a collection."""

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
    if request.is_read or request.is_touch:
        return state if result is None or result[1:] == current else None
    if request.expected not in (ANY_VERSION, state.version):
        return state if result is None or result == (Verdict.CONFLICT, *current) else None
    after = RegisterState(state.changes + 1, request.payload)
    fits = result is None or result[:2] == (Verdict.APPLIED, after.changes)
    return after if fits else None


def step_with_collection(state: RegisterState, call: RegisterCall) -> RegisterState | None:
    """Like `step`, but the version that follows a deletion may be any higher number."""
    request, result = call.request, call.result
    if state.payload is None or not state.is_exact:
        seen = 0 if result is None else result.version
        if result is not None and result.verdict is Verdict.APPLIED:
            seen -= 1
        elif result is None and state.payload is not None:
            seen = request.expected  # if it has no effect, it can be ordered last instead
        is_exact = seen >= state.changes and (seen > 0 or result is not None)
        state = RegisterState(max(seen, state.changes), state.payload, is_exact)
    after = step(state, call)
    return None if after is None else after._replace(is_exact=state.is_exact)
