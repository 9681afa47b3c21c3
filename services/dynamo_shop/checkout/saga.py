"""A purchase as a machine: what is done next, and what is undone when something cannot be.

CLAIM ─▶ RESERVE ─▶ FRAUD ─▶ AUTHORIZE ─▶ TAKE ══▶ CONFIRM ─▶ CLEAR ─▶ CAPTURE ─▶ SHIP ─▶ …
               RELEASE ◀─ VOID ◀─┘          └─ the pivot: what is held is sold, if it still is

Before the pivot a step that is refused, or that nobody answers in time, has all begun steps undone,
in reverse, also those whose fate is unknown. Behind it everything is repeated until it is done;
but where CAPTURE, SHIP or RECORD is refused, somebody has called payment, parcel or order off:

RECALL ─▶ RESTOCK ─▶ CANCEL ─▶ REPAY        a refusal ends it there: a person has to decide

Every step has the same key in all attempts, and its participant does it once; so a saga may be
resumed at any point, even by two at a time.

Nothing is called before the log that says so is durable (effects are performed in their order).
"""

from collections.abc import Iterable
from enum import Enum
from typing import Any, NamedTuple, TypeAlias


class Step(Enum):
    """What is asked of others."""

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


BUYING = (Step.CLAIM, Step.RESERVE, Step.FRAUD, Step.AUTHORIZE, Step.TAKE)
FINISHING = (Step.CONFIRM, Step.CLEAR, Step.CAPTURE, Step.SHIP, Step.RECORD, Step.MAIL)
"""The cart is cleared first: who buys again at once must not find there what he has just bought."""
UNDOES = {Step.AUTHORIZE: Step.VOID, Step.RESERVE: Step.RELEASE}
MAY_BE_CALLED_OFF = (Step.CAPTURE, Step.SHIP, Step.RECORD)
CANCELLING = (Step.RECALL, Step.RESTOCK, Step.CANCEL, Step.REPAY)
"""The parcel first: if that has left, neither goods nor money go back by themselves."""

BUY_MS = 60_000
"""So long steps before the pivot are repeated. Raising it: goods are held longer for nothing."""
CHALLENGE_MS = 600_000
"""So long a card's holder may take to answer."""
PAUSE_MS_MIN, PAUSE_MS_MAX = 100, 60_000
"""Between two attempts, doubling."""


class Stage(Enum):
    """Which way a saga goes."""

    BUYING = "buying"
    FINISHING = "finishing"
    DONE = "done"
    UNDOING = "undoing"
    FAILED = "failed"
    CANCELLING = "cancelling"
    CANCELLED = "cancelled"


ENDS = (Stage.DONE, Stage.FAILED, Stage.CANCELLED)


class Entry(NamedTuple):
    """One step of the log: `started`, `done`, `refused` or `unknown`."""

    step: Step
    state: str
    attempts: int
    at_ms: int
    remark: str = ""


class Log(NamedTuple):
    """All that a saga has done; the last entry may be open."""

    stage: Stage
    entries: tuple[Entry, ...]
    until_ms: int
    """Steps before the pivot are not repeated after this."""
    reason: str = ""
    """Why it failed, or was cancelled."""
    challenge: str = ""
    answer: str = ""


class Succeeded(NamedTuple):
    """The step was done, now or before."""

    remark: str = ""


class Refused(NamedTuple):
    """The step cannot be done, and never will."""

    reason: str


class Failed(NamedTuple):
    """Nobody knows whether the step was done."""

    remark: str


class Challenged(NamedTuple):
    """The card's holder has to answer."""

    challenge: str


class Answered(NamedTuple):
    """The card's holder did."""

    answer: str


class TimePassed(NamedTuple):
    """The deadline has come, or somebody takes the saga up."""


Event: TypeAlias = Succeeded | Refused | Failed | Challenged | Answered | TimePassed


class Save(NamedTuple):
    """Make the log durable."""

    log: Log


class Call(NamedTuple):
    """Ask a participant; what it says is the next event."""

    step: Step


Effect: TypeAlias = Save | Call


def begun(now_ms: int) -> Log:
    """The log of a purchase whose first step is about to be asked for."""
    first = Entry(Step.CLAIM, "started", 1, now_ms)
    return Log(Stage.BUYING, (first,), now_ms + BUY_MS)


class Saga:
    """One purchase on its way."""

    def __init__(self, log: Log) -> None:
        self.log = log

    def handle(self, event: Event, now_ms: int) -> list[Effect]:
        """What is to be done now, in this order."""
        if self.log.stage in ENDS:
            return []
        match event:
            case TimePassed():
                return self._resumed(now_ms)
            case Answered(answer):
                return self._answered(answer, now_ms)
            case Challenged() if self.log.entries[-1].step is not Step.AUTHORIZE:
                return self._closed("unknown", "a challenge that nobody can answer", now_ms)
            case Challenged(challenge):
                self.log = self.log._replace(challenge=challenge, until_ms=now_ms + CHALLENGE_MS)
                return self._closed("waiting", "", now_ms)
            case Succeeded(remark):
                return [*self._closed("done", remark, now_ms), *self._next(now_ms)]
            case Refused(reason):
                return self._refused(reason, now_ms)
            case Failed(remark):
                return self._closed("unknown", remark, now_ms)

    def deadline(self) -> int | None:
        """When to come back with TimePassed, if nothing else happens; None: never."""
        if self.log.stage in ENDS:
            return None
        last = self.log.entries[-1]
        if last.state == "waiting":
            return self.log.until_ms
        if last.state != "unknown":
            return last.at_ms
        pause_ms = min(PAUSE_MS_MIN << min(last.attempts - 1, 16), PAUSE_MS_MAX)
        return last.at_ms + pause_ms

    def validate(self) -> None:
        """What holds in every state."""
        log, steps = self.log, [entry.step for entry in self.log.entries]
        assert len(set(steps)) == len(steps), "a step has one entry, however often it is tried"
        done = {entry.step for entry in log.entries if entry.state == "done"}
        if log.stage in (Stage.FINISHING, Stage.DONE, Stage.CANCELLING, Stage.CANCELLED):
            assert set(BUYING) <= done, "what is finished was bought"
        if log.stage is Stage.DONE:
            assert set(FINISHING) <= done, "all was finished"
        if log.stage is Stage.FAILED:
            assert log.reason, "a failure has a reason"
            open_steps = {UNDOES[step] for step in self._begun() if step in UNDOES}
            assert open_steps <= done, "all that was begun is undone"

    def _resumed(self, now_ms: int) -> list[Effect]:
        """The open step again, unless its time is over."""
        last = self.log.entries[-1]
        may_undo = self.log.stage is Stage.BUYING and last.step is not Step.TAKE
        if may_undo and now_ms >= self.log.until_ms:
            reason = "CHALLENGE_EXPIRED" if self.log.challenge else "TIMED_OUT"
            return self._undo(reason, now_ms)
        if last.state == "waiting":
            return []
        again = last._replace(state="started", attempts=last.attempts + 1, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], again))
        return [Save(self.log), Call(last.step)]

    def _answered(self, answer: str, now_ms: int) -> list[Effect]:
        last = self.log.entries[-1]
        if last.state != "waiting":
            return []
        self.log = self.log._replace(answer=answer)
        started = last._replace(state="started", attempts=last.attempts + 1, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], started))
        return [Save(self.log), Call(last.step)]

    def _refused(self, reason: str, now_ms: int) -> list[Effect]:
        if self.log.stage is Stage.BUYING:
            return [*self._closed("refused", reason, now_ms), *self._undo(reason, now_ms)]
        if self.log.stage is Stage.CANCELLING:
            return [*self._closed("refused", reason, now_ms), *self._ended(Stage.CANCELLED)]
        if self.log.entries[-1].step in MAY_BE_CALLED_OFF:
            self.log = self.log._replace(stage=Stage.CANCELLING, reason=reason)
            return [*self._closed("refused", reason, now_ms), *self._started(Step.RECALL, now_ms)]
        return self._closed("unknown", f"refused: {reason}", now_ms)

    def _closed(self, state: str, remark: str, now_ms: int) -> list[Effect]:
        """The open step's entry says how it ended; durable where nothing follows that saves."""
        last = self.log.entries[-1]._replace(state=state, remark=remark, at_ms=now_ms)
        self.log = self.log._replace(entries=(*self.log.entries[:-1], last))
        return [] if state in ("done", "refused") else [Save(self.log)]

    def _next(self, now_ms: int) -> list[Effect]:
        """The step after the one that is done."""
        stage, step = self.log.stage, self.log.entries[-1].step
        if stage is Stage.UNDOING:
            return self._undo_next(now_ms)
        order = CANCELLING if stage is Stage.CANCELLING else (*BUYING, *FINISHING)
        place = order.index(step) + 1
        if place == len(order):
            return self._ended(Stage.CANCELLED if stage is Stage.CANCELLING else Stage.DONE)
        if order[place] is Step.CONFIRM:
            self.log = self.log._replace(stage=Stage.FINISHING)
        return self._started(order[place], now_ms)

    def _undo(self, reason: str, now_ms: int) -> list[Effect]:
        self.log = self.log._replace(stage=Stage.UNDOING, reason=reason)
        return self._undo_next(now_ms)

    def _undo_next(self, now_ms: int) -> list[Effect]:
        """Undo the latest step that was begun and is not undone."""
        known = {entry.step for entry in self.log.entries}
        for step in reversed(self._begun()):
            undo = UNDOES.get(step)
            if undo is not None and undo not in known:
                return self._started(undo, now_ms)
        return self._ended(Stage.FAILED)

    def _begun(self) -> list[Step]:
        """Steps that may have had an effect: all but those that were refused at once. Where an
        earlier attempt had no answer, a refusal of the later one tells nothing about it."""
        return [
            entry.step
            for entry in self.log.entries
            if entry.state != "refused" or entry.attempts > 1
        ]

    def _started(self, step: Step, now_ms: int) -> list[Effect]:
        entry = Entry(step, "started", 1, now_ms)
        self.log = self.log._replace(entries=(*self.log.entries, entry))
        return [Save(self.log), Call(step)]

    def _ended(self, stage: Stage) -> list[Effect]:
        self.log = self.log._replace(stage=stage)
        return [Save(self.log)]


def as_value(log: Log) -> list[Any]:
    """What is stored; `from_value` is its inverse."""
    entries = [[entry.step.value, *entry[1:]] for entry in log.entries]
    return [log.stage.value, entries, *log[2:]]


def from_value(value: Iterable[Any]) -> Log:
    """The log of a stored value. Raises TypeError, ValueError."""
    stage, entries, until_ms, reason, challenge, answer = value
    known = tuple(
        Entry(Step(step), str(state), int(attempts), int(at_ms), str(remark))
        for step, state, attempts, at_ms, remark in entries
    )
    return Log(Stage(stage), known, int(until_ms), str(reason), str(challenge), str(answer))
