"""The histories of a strong item. Paxos orders its changes, so there is one register.

The specification is a plain variable, on which each call takes effect at most once. Every final
answer to a call, or to a lookup of its outcome, is the same.
"""

from typing import NamedTuple

from dynamo.messages.strong import AS_DECIMAL, Expire, Extend, Increment, Pop
from dynamo.model.hlc import LOGICAL_BITS
from dynamo.records.idempotency import keyed_operation, write_identity
from dynamo.records.record import RetryWindow, operation_id
from dynamo.records.restamping import restamp
from dynamo.strong import register as registers
from dynamo.strong.edits import decide_edit
from dynamo.strong.increments import decide_increment
from dynamo.strong.register import ANY_VERSION, NO_OPERATION, RegisterChange, Verdict
from dynamo.strong.slots import Slots

TTL_MS, SKEW_MS, LIMIT = 40, 10, 2
INCREMENT = Increment(1, maximum=LIMIT, encoding=AS_DECIMAL)
RELEASED_SLOT = 1
"""Its puts have no slot's marker, like those of an earlier release."""


class Bounds(NamedTuple):
    depth: int
    calls: int = 3
    remembered: int = 8
    """Ids, and receipts. Below 8, the test must lower the store's minimums too."""
    edits: bool = False
    """Whether edits (pop, "retime", "extend") replace increments and conditional writes."""


class Call(NamedTuple):
    action: str
    expected: int
    has_key: bool
    slot: int
    stamp: int
    answer: tuple = ()
    """The final verdict, with the version, the sum or the removed value if it is known."""


class State(NamedTuple):
    register: registers.Register = registers.EMPTY
    value: int | None = None
    expires_ms: int = 0
    versions: int = 0
    calls: tuple = ()
    now_ms: int = 1000
    problem: str | None = None


class RegisterHistories:
    start = State()

    def __init__(self, bounds):
        self.bounds, self.window = bounds, RetryWindow(bounds.remembered, 10_000)

    def check(self, before, state):
        register = state.register
        stored = register.payload and (int(register.payload), register.expires_ms)
        expected = None if state.value is None else (state.value, state.expires_ms)
        if stored != expected or register.changes != state.versions:
            return f"the item has {stored} instead of {expected}, or another version"
        return state.problem

    def list_steps(self, state):
        register, count = state.register, len(state.calls)
        for text, call in self._list_new_calls(state) if count < self.bounds.calls else ():
            delayed = state._replace(calls=(*state.calls, call))
            yield f"delay {text}", delayed
            yield text, self._send(delayed, count, retried=False)
        for number in range(count):
            yield f"send {number} again", self._send(state, number, retried=True)
            yield f"fence {number}", self._look_up(state, number)
        if state.value is not None and state.expires_ms:
            touch = RegisterChange(NO_OPERATION, ANY_VERSION, None)
            touched = registers.decide(register, touch, self.window)[0]
            yield "touch", _store(state, touched)._replace(expires_ms=0)
            later = state._replace(now_ms=state.expires_ms, value=None, versions=state.versions + 1)
            yield "expire", _store(later, registers.apply_expiry(register, lambda: later.now_ms))
        if state.value is None:
            floor = registers.Register(register.changes, None, register.newest_stamp)
            yield "collect", _store(state, floor)

    def _list_new_calls(self, state):
        """A call may use the slot of one that has its answer."""
        count, version = len(state.calls), state.register.version
        busy = {call.slot for call in state.calls if len(call.answer) < 2 or call.has_key}
        idle = {call.slot for call in state.calls} - busy
        writes = [("put", ANY_VERSION), ("put", version), ("delete", version)]
        writes.append(("increment", ANY_VERSION))
        forms = [(*write, slot) for write in writes for slot in (count, *idle)]
        if self.bounds.edits:
            edits = dict.fromkeys(
                [("pop", version), ("pop", 0), ("retime", ANY_VERSION), ("extend", ANY_VERSION)]
            )
            forms[1 + len(idle) :] = [(*edit, slot) for edit in edits for slot in (count, *idle)]
        for action, expected, slot in forms:
            for has_key, behind_ms in (False, 0), (False, SKEW_MS), (True, 0):
                if slot == count or not (has_key or behind_ms):
                    stamp = (state.now_ms - behind_ms << LOGICAL_BITS) + count
                    call = Call(action, expected, has_key, slot, stamp)
                    yield f"{action} {count} {call[1:4]} {behind_ms} ms behind", call

    def _send(self, state, number, *, retried):
        call, expires_ms = state.calls[number], state.now_ms + TTL_MS
        operation, is_retry = self._build_id(state, call, retried), retried or call.has_key
        versions = state.versions + 1
        if call.action == "increment":
            change = RegisterChange(operation, ANY_VERSION, b"", is_retry, expires_ms, True)
            after, outcome = decide_increment(state.register, change, INCREMENT, self.window)
            value = (state.value or 0) + 1
            expires_ms = expires_ms if state.value is None else state.expires_ms
            applies, result = value <= LIMIT, value
        elif call.action == "extend":
            change = RegisterChange(operation, ANY_VERSION, None, is_retry, expires_ms + TTL_MS)
            after, outcome = decide_edit(state.register, change, Extend(ANY_VERSION), self.window)
            expires_ms = state.expires_ms and max(state.expires_ms, change.expires_ms)
            value, versions = state.value, state.versions
            applies, result = value is not None, versions
        elif call.action in ("pop", "retime"):
            is_pop = call.action == "pop"
            value, expires_ms = (None, 0) if is_pop else (state.value, expires_ms + number - 1)
            change = RegisterChange(operation, ANY_VERSION, None, is_retry, expires_ms)
            edit = Pop(call.expected) if is_pop else Expire()
            after, outcome = decide_edit(state.register, change, edit, self.window)
            applies, result = state.value is not None, state.versions
            if not is_pop and 0 < state.expires_ms <= expires_ms:
                versions = state.versions
            if is_pop and state.versions != call.expected:
                result = state.versions, b"%d" % (state.value or 0)
        else:
            value = number + 1 if self.bounds.edits else 1
            payload, value, expires_ms = (
                (b"%d" % value, value, expires_ms) if call.action == "put" else (None, None, 0)
            )
            change = RegisterChange(operation, call.expected, payload, is_retry, expires_ms)
            after, outcome = registers.decide(state.register, change, self.window)
            version = 0 if state.value is None else state.versions
            applies, result = call.expected in (ANY_VERSION, version), state.versions + 1
        if outcome.verdict is Verdict.FORGOTTEN:
            return _store(state, after)
        remembered = registers.encode_register(state.register._replace(removed=()))
        is_known = write_identity(operation) in remembered
        if call.has_key and call.stamp <= state.register.floor and not is_known:
            call = call._replace(answer=())  # a forgotten key is a new write
        if applies and not call.answer:
            state = state._replace(value=value, expires_ms=expires_ms, versions=versions)
            call = call._replace(answer=(True, result))
        is_applied = outcome.verdict is Verdict.APPLIED
        has_value = call.action == "pop" and outcome.payload is not None
        reported = (outcome.version, outcome.payload) if has_value else outcome.version
        answer = (True, reported) if is_applied else (False, None)
        return _answer(_store(state, after), number, call, answer, outcome.final)

    def _look_up(self, state, number):
        call = state.calls[number]
        fence = RegisterChange(self._build_id(state, call, True), registers.NEVER, None, True)
        after, outcome = registers.decide(state.register, fence, self.window)
        if outcome.verdict is Verdict.FORGOTTEN:
            return _store(state, after)
        answer = (outcome.verdict is Verdict.APPLIED,)
        return _answer(_store(state, after), number, call, answer, outcome.final)

    def _build_id(self, state, call, retried):
        if not call.has_key:
            packed = operation_id(0, 1, call.slot)
            is_released = call.slot == RELEASED_SLOT and call.action in ("put", "delete")
            return restamp(packed if is_released else Slots().take(packed), call.stamp)
        stamp = max(call.stamp, state.register.newest_stamp + 1) if retried else call.stamp
        return keyed_operation(stamp, b"%d" % call.slot)


def _answer(state, number, call, answer, is_final):
    if any(new != old for new, old in zip(answer, call.answer, strict=False)):
        return state._replace(problem=f"a call is answered {answer} instead of {call.answer}")
    if answer[0] and not call.answer:
        return state._replace(problem="a call that must fail is acknowledged")
    call = call._replace(answer=call.answer or answer) if is_final else call
    return state._replace(calls=(*state.calls[:number], call, *state.calls[number + 1 :]))


def _store(state, register):
    """Encode and decode the register, as a round does."""
    data = registers.encode_register(register)
    return state._replace(register=registers.decode_register(data, (0, 0, "")))
