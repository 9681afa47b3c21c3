"""The purchase saga as an I/O-free state machine.

    CLAIM ─▶ RESERVE ─▶ REDEEM ─▶ FRAUD ─▶ AUTHORIZE ─▶ TAKE ══▶ CONFIRM ─▶ CLEAR ─▶ CAPTURE ─▶ …
             RELEASE ◀─ UNREDEEM ◀─ DISMISS ◀─ VOID      └─ the pivot: commits the reservation

Before the pivot, a refusal or timeout compensates all steps that may have started, in reverse.
After it, steps are retried until they succeed. A choreographed saga waits at CAPTURE while event
consumers capture and ship the order, and runs those steps itself only if they miss its deadline.

A refused CAPTURE, SHIP or RECORD means that the payment, shipment or order was cancelled:

    RECALL ─▶ RESTOCK ─▶ UNREDEEM ─▶ CANCEL ─▶ REPAY    a refusal here stops for an operator

Invariant: the log is saved before the pivot, before every change of direction and before every
retry, so of two orchestrators only one can commit or compensate. Between saves, steps run unlogged.
They are idempotent, so a resumed saga repeats them, and compensates all that may have run.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any, NamedTuple, TypeAlias


class SagaStep(Enum):
    CLAIM = "claim"
    RESERVE = "reserve"
    REDEEM = "redeem"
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
    DISMISS = "dismiss"
    UNREDEEM = "unredeem"
    RELEASE = "release"
    RECALL = "recall"
    RESTOCK = "restock"
    CANCEL = "cancel"
    REPAY = "repay"


BUYING = (
    SagaStep.CLAIM,
    SagaStep.RESERVE,
    SagaStep.REDEEM,
    SagaStep.FRAUD,
    SagaStep.AUTHORIZE,
    SagaStep.TAKE,
)
FINISHING = (
    SagaStep.CONFIRM,
    SagaStep.CLEAR,
    SagaStep.CAPTURE,
    SagaStep.SHIP,
    SagaStep.RECORD,
    SagaStep.MAIL,
)
"""CLEAR comes early so that an immediate second purchase does not find the same items."""
COMPENSATIONS = {
    SagaStep.AUTHORIZE: SagaStep.VOID,
    SagaStep.FRAUD: SagaStep.DISMISS,
    SagaStep.REDEEM: SagaStep.UNREDEEM,
    SagaStep.RESERVE: SagaStep.RELEASE,
}
PROMOTION_STEPS = (SagaStep.REDEEM, SagaStep.UNREDEEM)
CANCELLABLE_STEPS = (SagaStep.CAPTURE, SagaStep.SHIP, SagaStep.RECORD)
CANCELLING = (SagaStep.RECALL, SagaStep.RESTOCK, SagaStep.UNREDEEM, SagaStep.CANCEL, SagaStep.REPAY)
"""RECALL comes first: once the shipment has left, nothing is restocked or refunded automatically.
"""

BUY_MS = 60_000
"""How long steps before the pivot are retried. Raising it holds stock for longer."""
CHALLENGE_MS = 600_000
"""Time allowed for the cardholder's answer."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 100, 60_000
"""Bounds of the exponential backoff between attempts."""
REVIEW_MS = 12 * 3600 * 1000
"""Time allowed for a manual review. Raising it holds stock for longer; a hold lasts up to a day."""
WATCH_MS = 20_000
"""Time allowed for the choreography. Lowering it repeats the consumers' work when they lag."""
RECHECK_MS, SLOWEST_RECHECK_MS = 10_000, 300_000
"""Backoff for asking about a review or a pick job, in case its event does not arrive."""
SLOWEST_PACKING_CHECK_MS = 900_000
"""Raising it saves writes while an order awaits staff, and delays it after a lost event."""
STUCK_ATTEMPTS, STUCK_MS = 10, 24 * 3600 * 1000
"""An operator should look after this many failures (about a minute), or an order this late."""
MAIL_AFTER_ATTEMPTS = 3
"""Failures of SHIP after which the confirmation goes first. Raising it delays that email."""
UNPACKED_MS = 7 * STUCK_MS
"""How late an order that only awaits the warehouse may be. Staff do not pack every day."""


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
    challenge_id: str = ""
    """The challenged payment. Empty means the first."""
    has_promotions: bool = False
    is_split: bool = False
    """Whether several cards pay, so that a refused AUTHORIZE may have had an effect."""
    is_choreographed: bool = False
    is_reviewed: bool = False
    was_interrupted: bool = False
    """Whether an orchestrator may have run steps before the pivot that the log does not show."""
    parked: str = ""
    """An operator's note. Nothing runs while it is set."""
    restarts: int = 0
    """How often an operator has restarted a stopped cancellation."""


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
    payment_id: str = ""


class Waiting(NamedTuple):
    """The step awaits a reviewer or the warehouse, and must be repeated later."""

    remark: str


class Paid(NamedTuple):
    """The order is recorded as paid."""


class Fulfilled(NamedTuple):
    """The order is recorded as paid and shipped."""

    tracking_id: str


class Answered(NamedTuple):
    """The cardholder answered the challenge."""

    answer: str


class Abandoned(NamedTuple):
    """The cardholder has started another purchase instead of answering the challenge."""

    reason: str


class TimePassed(NamedTuple):
    """A timer fired, an event arrived or a process resumed the saga."""


SagaEvent: TypeAlias = (
    Succeeded
    | Refused
    | Failed
    | Challenged
    | Waiting
    | Paid
    | Fulfilled
    | Answered
    | Abandoned
    | TimePassed
)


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


def is_confirmed(log: SagaLog) -> bool:
    return any(each.step is SagaStep.CLEAR and each.state == "done" for each in log.entries)


def may_be_confirmed(log: SagaLog) -> bool:
    """Return whether the purchase may have been confirmed without another save."""
    step, state, attempts, *_ = log.entries[-1]
    is_confirming = step in (SagaStep.TAKE, SagaStep.CONFIRM, SagaStep.CLEAR)
    return log.is_choreographed and is_confirming and (state, attempts) == ("started", 1)


def assume_confirmed(log: SagaLog) -> SagaLog:
    """Advance a log that `may_be_confirmed` as its orchestrator did."""
    saga = Saga(log._replace(parked=""))
    while not is_confirmed(saga.log):
        saga.handle(Succeeded(), log.entries[-1].at_ms)
    return saga.log._replace(parked=log.parked)


def has_stopped(log: SagaLog) -> bool:
    """Return whether a step of the cancellation was refused."""
    return log.stage is Stage.CANCELLED and log.entries[-1].state == "refused"


def is_stuck(log: SagaLog, now_ms: int) -> bool:
    if log.stage in FINAL_STAGES:
        return has_stopped(log)
    last = log.entries[-1]
    is_failing = last.attempts >= STUCK_ATTEMPTS and last.state != "waiting"
    awaits_packing = last.step is SagaStep.SHIP and last.state != "unknown"
    is_late = now_ms > log.entries[0].at_ms + (UNPACKED_MS if awaits_packing else STUCK_MS)
    return bool(log.parked) or is_failing or is_late


def only_awaits_packing(log: SagaLog) -> bool:
    is_mailed = any(each[:2] == (SagaStep.MAIL, "done") for each in log.entries)
    return is_mailed and log.entries[-1][:2] == (SagaStep.SHIP, "waiting")


def restart(log: SagaLog) -> SagaLog:
    """Unpark a saga, or reopen one that has stopped. TimePassed then repeats its step."""
    if has_stopped(log):
        log = log._replace(stage=Stage.CANCELLING, restarts=log.restarts + 1)
    return log._replace(parked="")


def close(log: SagaLog, note: str, now_ms: int) -> SagaLog:
    """End a saga that `has_stopped`. An operator has done the rest by hand."""
    last = log.entries[-1]._replace(state="done", at_ms=now_ms, remark=f"by staff: {note}")
    return log._replace(entries=(*log.entries[:-1], last))


class Saga:
    def __init__(self, log: SagaLog) -> None:
        self.log = log

    def handle(self, event: SagaEvent, now_ms: int) -> list[Effect]:
        """Apply an event and return the effects to execute, in order."""
        if self.log.stage in FINAL_STAGES or self.log.parked:
            return []
        step = self.log.entries[-1].step
        match event:
            case TimePassed():
                return self._resume(now_ms)
            case Answered(answer):
                return self._on_answer(answer, now_ms)
            case Abandoned(reason):
                is_challenged = self.log.entries[-1][:2] == (SagaStep.AUTHORIZE, "waiting")
                return self._undo(reason, now_ms) if is_challenged else []
            case Paid():
                is_awaited = self.log.entries[-1][:2] == (SagaStep.CAPTURE, "waiting")
                return self.handle(Succeeded() if is_awaited else TimePassed(), now_ms)
            case Fulfilled(tracking_id):
                return self._on_fulfilment(tracking_id, now_ms)
            case Challenged(challenge, id) if step is SagaStep.AUTHORIZE:
                self.log = self.log._replace(
                    challenge=challenge, challenge_id=id, answer="", until_ms=now_ms + CHALLENGE_MS
                )
                return self._record_outcome("waiting", "", now_ms)
            case Waiting(remark) if step in (SagaStep.FRAUD, SagaStep.SHIP):
                return self._wait(remark, now_ms)
            case Challenged() | Waiting():
                return self._record_outcome("unknown", "unexpected response", now_ms)
            case Succeeded(remark):
                return [*self._record_outcome("done", remark, now_ms), *self._advance(now_ms)]
            case Refused(reason):
                return self._on_refusal(reason, now_ms)
            case Failed(remark):
                return self._on_failure(remark, now_ms)

    def deadline(self) -> int | None:
        """Return when TimePassed is next due, in ms, or None if the saga has ended or is parked."""
        if self.log.stage in FINAL_STAGES or self.log.parked:
            return None
        step, state, attempts, at_ms, _ = self.log.entries[-1]
        doublings = min(max(attempts - 1, 0), 16)
        if state == "unknown":
            return at_ms + min(PAUSE_MS_MIN << doublings, PAUSE_MS_MAX)
        if state != "waiting":
            return at_ms
        if step is SagaStep.AUTHORIZE:
            return self.log.until_ms
        if step is SagaStep.CAPTURE:
            return at_ms + WATCH_MS
        due_ms = at_ms + min(RECHECK_MS << doublings, SLOWEST_RECHECK_MS)
        return min(due_ms, self.log.until_ms) if step is SagaStep.FRAUD else due_ms

    def validate(self) -> None:
        """Assert the log's invariants."""
        log, steps = self.log, [entry.step for entry in self.log.entries]
        assert len(set(steps)) == len(steps), "a step has duplicate entries"
        done = {entry.step for entry in log.entries if entry.state == "done"}
        if log.stage in (Stage.FINISHING, Stage.DONE, Stage.CANCELLING, Stage.CANCELLED):
            assert set(self._select(BUYING)) <= done, "a step before the pivot is incomplete"
        if log.stage is Stage.DONE:
            assert set(FINISHING) <= done, "a step after the pivot is incomplete"
        if log.stage is Stage.FAILED:
            assert log.reason, "a failed saga needs a reason"
            assert set(self._list_compensations()) <= done, "a started step was not compensated"

    def _resume(self, now_ms: int) -> list[Effect]:
        """Retry the current step, or start compensating if it has timed out."""
        last = self.log.entries[-1]
        if self.log.stage is Stage.BUYING and last.step is not SagaStep.TAKE:
            if last.state == "started":
                self.log = self.log._replace(was_interrupted=True)
            if now_ms >= self.log.until_ms:
                if last.step is SagaStep.FRAUD and self.log.is_reviewed:
                    return self._undo("REVIEW_EXPIRED", now_ms)
                return self._undo(
                    "CHALLENGE_EXPIRED" if self.log.challenge else "TIMED_OUT", now_ms
                )
        if last[:2] == (SagaStep.AUTHORIZE, "waiting"):
            return []
        return self._retry(now_ms)

    def _retry(self, now_ms: int) -> list[Effect]:
        last = self.log.entries[-1]
        self._replace_last(last._replace(state="started", attempts=last.attempts + 1, at_ms=now_ms))
        return [Save(self.log), Call(last.step)]

    def _on_answer(self, answer: str, now_ms: int) -> list[Effect]:
        if self.log.entries[-1][:2] != (SagaStep.AUTHORIZE, "waiting"):
            return []
        if now_ms >= self.log.until_ms:  # its timer is late
            return self._resume(now_ms)
        self.log = self.log._replace(answer=answer)
        return self._retry(now_ms)

    def _on_fulfilment(self, tracking_id: str, now_ms: int) -> list[Effect]:
        if self.log.stage is not Stage.FINISHING or self.log.entries[-1].state != "waiting":
            return self._resume(now_ms)
        entries = list(self.log.entries[:-1])
        for step in CANCELLABLE_STEPS:
            if not self._has_entry(step) or step is self.log.entries[-1].step:
                remark = tracking_id if step is SagaStep.SHIP else ""
                entries.append(LogEntry(step, "done", 1, now_ms, remark))
        self.log = self.log._replace(entries=tuple(entries))
        return self._advance(now_ms)

    def _wait(self, remark: str, now_ms: int) -> list[Effect]:
        if self.log.stage is Stage.BUYING and not self.log.is_reviewed:
            self.log = self.log._replace(is_reviewed=True, until_ms=now_ms + REVIEW_MS)
        elif self.log.stage is Stage.FINISHING and not self._has_entry(SagaStep.MAIL):
            # The confirmation does not wait for the warehouse.
            self._replace_last(LogEntry(SagaStep.MAIL, "started", 1, now_ms))
            return [Call(SagaStep.MAIL)]
        return self._record_outcome("waiting", remark, now_ms)

    def _on_failure(self, remark: str, now_ms: int) -> list[Effect]:
        last = self.log.entries[-1]
        is_delayed = last.step is SagaStep.SHIP and last.attempts == MAIL_AFTER_ATTEMPTS
        if is_delayed and not self._has_entry(SagaStep.MAIL):
            # The confirmation does not wait for the carrier. The count carries on for `is_stuck`.
            self._replace_last(LogEntry(SagaStep.MAIL, "started", last.attempts, now_ms))
            return [Call(SagaStep.MAIL)]
        if last.step is SagaStep.MAIL and not self._has_entry(SagaStep.SHIP):
            # Nor does the shipment, or a cancellation, wait for the mail server.
            self._replace_last(LogEntry(SagaStep.SHIP, "started", last.attempts, now_ms))
            return self._record_outcome("waiting", f"mail: {remark}", now_ms)
        return self._record_outcome("unknown", remark, now_ms)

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
            return [*self._record_outcome("refused", reason, now_ms), *self._advance(now_ms)]
        return self._on_failure(f"refused: {reason}", now_ms)

    def _record_outcome(self, state: str, remark: str, now_ms: int) -> list[Effect]:
        """Record the step's outcome; save it if the saga pauses here."""
        self._replace_last(self.log.entries[-1]._replace(state=state, remark=remark, at_ms=now_ms))
        return [] if state in ("done", "refused") else [Save(self.log)]

    def _advance(self, now_ms: int) -> list[Effect]:
        """Start the stage's first step that is not logged, or finish the saga."""
        stage, final = self.log.stage, Stage.DONE
        steps = self._select((*BUYING, *FINISHING))
        if stage is Stage.UNDOING:
            steps, final = self._list_compensations(), Stage.FAILED
        elif stage is Stage.CANCELLING:
            steps, final = self._select(CANCELLING), Stage.CANCELLED
        step = next((each for each in steps if not self._has_entry(each)), None)
        if step is None:
            return self._finish(final)
        if step is SagaStep.AUTHORIZE and self.log.is_reviewed:
            self.log = self.log._replace(until_ms=now_ms + BUY_MS)
        elif step is SagaStep.CONFIRM:
            self.log = self.log._replace(stage=Stage.FINISHING)
        elif step is SagaStep.CAPTURE and self.log.is_choreographed:
            was_retried = any(each.attempts > 1 for each in self.log.entries[-3:])
            self._append(LogEntry(step, "waiting", 0, now_ms))
            return [Save(self.log)] if was_retried else []  # see `may_be_confirmed`
        is_turning = stage is Stage.UNDOING and self.log.entries[-1].step in BUYING
        self._append(LogEntry(step, "started", 1, now_ms))
        if is_turning or stage is Stage.CANCELLING or step in (SagaStep.TAKE, SagaStep.CAPTURE):
            return [Save(self.log), Call(step)]
        return [Call(step)]

    def _undo(self, reason: str, now_ms: int) -> list[Effect]:
        self.log = self.log._replace(stage=Stage.UNDOING, reason=reason)
        return self._advance(now_ms)

    def _list_compensations(self) -> list[SagaStep]:
        """Return those of the steps that may have had an effect, latest first.

        A refused step may have had one in an earlier attempt, or for some cards or promotions.
        """
        log = self.log
        partial = (SagaStep.REDEEM, SagaStep.AUTHORIZE) if log.is_split else (SagaStep.REDEEM,)
        attempted = {
            entry.step
            for entry in log.entries
            if entry.state != "refused" or entry.attempts > 1 or entry.step in partial
        }
        if not log.is_reviewed:
            attempted.discard(SagaStep.FRAUD)
        return self._select(
            undo for step, undo in COMPENSATIONS.items() if log.was_interrupted or step in attempted
        )

    def _select(self, steps: Iterable[SagaStep]) -> list[SagaStep]:
        return [each for each in steps if self.log.has_promotions or each not in PROMOTION_STEPS]

    def _has_entry(self, step: SagaStep) -> bool:
        return any(entry.step is step for entry in self.log.entries)

    def _append(self, entry: LogEntry) -> None:
        self.log = self.log._replace(entries=(*self.log.entries, entry))

    def _replace_last(self, entry: LogEntry) -> None:
        self.log = self.log._replace(entries=(*self.log.entries[:-1], entry))

    def _finish(self, stage: Stage) -> list[Effect]:
        self.log = self.log._replace(stage=stage)
        return [Save(self.log)]


def as_value(log: SagaLog) -> list[Any]:
    entries = [[entry.step.value, *entry[1:]] for entry in log.entries]
    return [log.stage.value, entries, *log[2:]]


def from_value(value: Iterable[Any]) -> SagaLog:
    """Decode a stored log; release 0.1.0 stored six fields. Raises TypeError or ValueError."""
    stage, entries, until_ms, reason, challenge, answer, *later = value
    logged = tuple(
        LogEntry(SagaStep(step), str(state), int(attempts), int(at_ms), str(remark))
        for step, state, attempts, at_ms, remark in entries
    )
    return SagaLog(
        Stage(stage), logged, int(until_ms), str(reason), str(challenge), str(answer), *later
    )
