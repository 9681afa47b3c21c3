"""The purchase saga as an I/O-free state machine.

    CLAIM ─▶ RESERVE ─▶ FRAUD ─▶ AUTHORIZE ─▶ TAKE ══▶ CONFIRM ─▶ CLEAR ─▶ CAPTURE ─▶ SHIP ─▶ …
                   RELEASE ◀─ VOID ◀─┘          └─ the pivot: commits the reservation

Before the pivot, a refusal or timeout compensates all started steps in reverse, including those
with an unknown outcome. After it, steps are retried until they succeed. A refused CAPTURE, SHIP or
RECORD means that the payment, shipment or order was cancelled directly, and leads to:

    RECALL ─▶ RESTOCK ─▶ CANCEL ─▶ REPAY    a refusal here stops the saga for an operator

Invariant: the log is saved before each call (effects run in order). Steps are idempotent, so a saga
can resume at any point, even in two processes at once.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any, NamedTuple, TypeAlias


class SagaStep(Enum):
    CLAIM = "claim"
    RESERVE = "reserve"
    FRAUD = "fraud"
    AUTHORIZE = "authorize"
    TAKE = "take"
    CONFIRM = "confirm"
    CAPTURE = "capture"
    SHIP = "ship"
    RECORD = "record"
    CLEAR = "clear"
    MAIL = "mail"
    VOID = "void"
    RELEASE = "release"
    RECALL = "recall"
    RESTOCK = "restock"
    CANCEL = "cancel"
    REPAY = "repay"


BUYING = (SagaStep.CLAIM, SagaStep.RESERVE, SagaStep.FRAUD, SagaStep.AUTHORIZE, SagaStep.TAKE)
FINISHING = (
    SagaStep.CONFIRM,
    SagaStep.CLEAR,
    SagaStep.CAPTURE,
    SagaStep.SHIP,
    SagaStep.RECORD,
    SagaStep.MAIL,
)
"""CLEAR comes early so that an immediate second purchase does not find the same items."""
COMPENSATIONS = {SagaStep.AUTHORIZE: SagaStep.VOID, SagaStep.RESERVE: SagaStep.RELEASE}
CANCELLABLE_STEPS = (SagaStep.CAPTURE, SagaStep.SHIP, SagaStep.RECORD)
CANCELLING = (SagaStep.RECALL, SagaStep.RESTOCK, SagaStep.CANCEL, SagaStep.REPAY)
"""RECALL comes first: once the shipment has left, nothing is restocked or refunded automatically.
"""

BUY_MS = 60_000
"""How long steps before the pivot are retried. Raising it holds stock for longer."""
CHALLENGE_MS = 600_000
"""Time allowed for the cardholder's answer."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 100, 60_000
"""Bounds of the exponential backoff between attempts."""


class Stage(Enum):
    BUYING = "buying"
    FINISHING = "finishing"
    DONE = "done"
    UNDOING = "undoing"
    FAILED = "failed"
    CANCELLING = "cancelling"
    CANCELLED = "cancelled"


FINAL_STAGES = (Stage.DONE, Stage.FAILED, Stage.CANCELLED)


class LogEntry(NamedTuple):
    """A step and its state: `started`, `waiting`, `done`, `refused` or `unknown`."""

    step: SagaStep
    state: str
    attempts: int
    at_ms: int
    remark: str = ""


class SagaLog(NamedTuple):
    """A saga's durable state. The last entry may be unfinished."""

    stage: Stage
    entries: tuple[LogEntry, ...]
    until_ms: int
    """Deadline for retrying steps before the pivot."""
    reason: str = ""
    """Why it failed, or was cancelled."""
    challenge: str = ""
    answer: str = ""


class Succeeded(NamedTuple):
    """The step succeeded in this or an earlier attempt."""

    remark: str = ""


class Refused(NamedTuple):
    """The step failed permanently."""

    reason: str


class Failed(NamedTuple):
    """The step's outcome is unknown."""

    remark: str


class Challenged(NamedTuple):
    """The cardholder must answer a challenge."""

    challenge: str


class Answered(NamedTuple):
    """The cardholder answered the challenge."""

    answer: str


class TimePassed(NamedTuple):
    """A timer fired or a process resumed the saga."""


SagaEvent: TypeAlias = Succeeded | Refused | Failed | Challenged | Answered | TimePassed


class Save(NamedTuple):
    """Effect: store the saga's log durably."""

    log: SagaLog


class Call(NamedTuple):
    """Call a participant; its response is the next event."""

    step: SagaStep


Effect: TypeAlias = Save | Call


def start_log(now_ms: int) -> SagaLog:
    """Return a new log with the first step started."""
    first = LogEntry(SagaStep.CLAIM, "started", 1, now_ms)
    return SagaLog(Stage.BUYING, (first,), now_ms + BUY_MS)


class Saga:
    def __init__(self, log: SagaLog) -> None:
        self.log = log

    def handle(self, event: SagaEvent, now_ms: int) -> list[Effect]:
        """Apply an event and return the effects to execute, in order."""
        if self.log.stage in FINAL_STAGES:
            return []
        match event:
            case TimePassed():
                return self._resume(now_ms)
            case Answered(answer):
                return self._on_answer(answer, now_ms)
            case Challenged() if self.log.entries[-1].step is not SagaStep.AUTHORIZE:
                return self._record_outcome("unknown", "unexpected challenge", now_ms)
            case Challenged(challenge):
                self.log = self.log._replace(challenge=challenge, until_ms=now_ms + CHALLENGE_MS)
                return self._record_outcome("waiting", "", now_ms)
            case Succeeded(remark):
                return [*self._record_outcome("done", remark, now_ms), *self._advance(now_ms)]
            case Refused(reason):
                return self._on_refusal(reason, now_ms)
            case Failed(remark):
                return self._record_outcome("unknown", remark, now_ms)

    def deadline(self) -> int | None:
        """Return when TimePassed is next due, in ms, or None if the saga has ended."""
        if self.log.stage in FINAL_STAGES:
            return None
        last = self.log.entries[-1]
        if last.state == "waiting":
            return self.log.until_ms
        if last.state != "unknown":
            return last.at_ms
        pause_ms = min(PAUSE_MS_MIN << min(last.attempts - 1, 16), PAUSE_MS_MAX)
        return last.at_ms + pause_ms

    def validate(self) -> None:
        """Assert the log's invariants."""
        log, steps = self.log, [entry.step for entry in self.log.entries]
        assert len(set(steps)) == len(steps), "a step has duplicate entries"
        done = {entry.step for entry in log.entries if entry.state == "done"}
        if log.stage in (Stage.FINISHING, Stage.DONE, Stage.CANCELLING, Stage.CANCELLED):
            assert set(BUYING) <= done, "a step before the pivot is incomplete"
        if log.stage is Stage.DONE:
            assert set(FINISHING) <= done, "a step after the pivot is incomplete"
        if log.stage is Stage.FAILED:
            assert log.reason, "a failed saga needs a reason"
            open_steps = {
                COMPENSATIONS[step] for step in self._attempted_steps() if step in COMPENSATIONS
            }
            assert open_steps <= done, "a started step was not compensated"

    def _resume(self, now_ms: int) -> list[Effect]:
        """Retry the current step, or start compensating if it has timed out."""
        last = self.log.entries[-1]
        may_undo = self.log.stage is Stage.BUYING and last.step is not SagaStep.TAKE
        if may_undo and now_ms >= self.log.until_ms:
            reason = "CHALLENGE_EXPIRED" if self.log.challenge else "TIMED_OUT"
            return self._undo(reason, now_ms)
        if last.state == "waiting":
            return []
        retry = last._replace(state="started", attempts=last.attempts + 1, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], retry))
        return [Save(self.log), Call(last.step)]

    def _on_answer(self, answer: str, now_ms: int) -> list[Effect]:
        last = self.log.entries[-1]
        if last.state != "waiting":
            return []
        self.log = self.log._replace(answer=answer)
        started = last._replace(state="started", attempts=last.attempts + 1, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], started))
        return [Save(self.log), Call(last.step)]

    def _on_refusal(self, reason: str, now_ms: int) -> list[Effect]:
        if self.log.stage is Stage.BUYING:
            return [*self._record_outcome("refused", reason, now_ms), *self._undo(reason, now_ms)]
        if self.log.stage is Stage.CANCELLING:
            return [
                *self._record_outcome("refused", reason, now_ms),
                *self._finish(Stage.CANCELLED),
            ]
        if self.log.entries[-1].step in CANCELLABLE_STEPS:
            self.log = self.log._replace(stage=Stage.CANCELLING, reason=reason)
            return [
                *self._record_outcome("refused", reason, now_ms),
                *self._start_step(SagaStep.RECALL, now_ms),
            ]
        return self._record_outcome("unknown", f"refused: {reason}", now_ms)

    def _record_outcome(self, state: str, remark: str, now_ms: int) -> list[Effect]:
        """Record the step's outcome; save it unless the next transition will."""
        last = self.log.entries[-1]._replace(state=state, remark=remark, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], last))
        return [] if state in ("done", "refused") else [Save(self.log)]

    def _advance(self, now_ms: int) -> list[Effect]:
        """Start the next step or finish the saga."""
        stage, step = self.log.stage, self.log.entries[-1].step
        if stage is Stage.UNDOING:
            return self._undo_next(now_ms)
        order = CANCELLING if stage is Stage.CANCELLING else (*BUYING, *FINISHING)
        index = order.index(step) + 1
        if index == len(order):
            return self._finish(Stage.CANCELLED if stage is Stage.CANCELLING else Stage.DONE)
        if order[index] is SagaStep.CONFIRM:
            self.log = self.log._replace(stage=Stage.FINISHING)
        return self._start_step(order[index], now_ms)

    def _undo(self, reason: str, now_ms: int) -> list[Effect]:
        self.log = self.log._replace(stage=Stage.UNDOING, reason=reason)
        return self._undo_next(now_ms)

    def _undo_next(self, now_ms: int) -> list[Effect]:
        """Compensate the latest started step that still needs it."""
        logged = {entry.step for entry in self.log.entries}
        for step in reversed(self._attempted_steps()):
            undo = COMPENSATIONS.get(step)
            if undo is not None and undo not in logged:
                return self._start_step(undo, now_ms)
        return self._finish(Stage.FAILED)

    def _attempted_steps(self) -> list[SagaStep]:
        """Return the steps that may have had an effect. A refused retry counts, because an earlier
        attempt with an unknown outcome may have succeeded."""
        return [
            entry.step
            for entry in self.log.entries
            if entry.state != "refused" or entry.attempts > 1
        ]

    def _start_step(self, step: SagaStep, now_ms: int) -> list[Effect]:
        entry = LogEntry(step, "started", 1, now_ms)
        self.log = self.log._replace(entries=(*self.log.entries, entry))
        return [Save(self.log), Call(step)]

    def _finish(self, stage: Stage) -> list[Effect]:
        self.log = self.log._replace(stage=stage)
        return [Save(self.log)]


def as_value(log: SagaLog) -> list[Any]:
    entries = [[entry.step.value, *entry[1:]] for entry in log.entries]
    return [log.stage.value, entries, *log[2:]]


def from_value(value: Iterable[Any]) -> SagaLog:
    """Decode a stored log. Raises TypeError or ValueError."""
    stage, entries, until_ms, reason, challenge, answer = value
    logged = tuple(
        LogEntry(SagaStep(step), str(state), int(attempts), int(at_ms), str(remark))
        for step, state, attempts, at_ms, remark in entries
    )
    return SagaLog(Stage(stage), logged, int(until_ms), str(reason), str(challenge), str(answer))
