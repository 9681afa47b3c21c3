"""The saga state machine."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo_shop.services.checkout import saga
from dynamo_shop.services.checkout.saga import (
    BUY_MS,
    BUYING,
    FINISHING,
    Answered,
    Call,
    Challenged,
    Failed,
    Refused,
    Saga,
    SagaEvent,
    SagaStep,
    Save,
    Stage,
    Succeeded,
    TimePassed,
    start_log,
)

SUCCESS: SagaEvent = Succeeded()


def called_steps(effects: list[saga.Effect]) -> list[SagaStep]:
    """Return the steps called, asserting that a save precedes those that cannot be undone."""
    steps = [effect.step for effect in effects if isinstance(effect, Call)]
    if {SagaStep.TAKE, SagaStep.VOID, SagaStep.RECALL, SagaStep.RESTOCK} & set(steps):
        assert isinstance(effects[0], Save), "a call preceded the save"
    return steps


def feed(machine: Saga, *events: SagaEvent, now_ms: int = 1) -> list[SagaStep]:
    return [step for event in events for step in called_steps(machine.handle(event, now_ms))]


def test_successful_saga_runs_every_step() -> None:
    machine = Saga(start_log(0)._replace(has_promotions=True))
    steps = feed(machine, *[SUCCESS] * (len(BUYING) + len(FINISHING)))
    assert steps == [*BUYING[1:], *FINISHING]
    assert (machine.log.stage, machine.deadline()) == (Stage.DONE, None)
    machine.validate()


def test_declined_card_releases_the_stock() -> None:
    machine = Saga(start_log(0))
    steps = feed(machine, *[SUCCESS] * 3, Refused("CARD_DECLINED"), SUCCESS)
    assert steps == [SagaStep.RESERVE, SagaStep.FRAUD, SagaStep.AUTHORIZE, SagaStep.RELEASE]
    assert (machine.log.stage, machine.log.reason) == (Stage.FAILED, "CARD_DECLINED")


def test_timed_out_step_is_compensated() -> None:
    machine = Saga(start_log(0))
    feed(machine, *[SUCCESS] * 3, Failed("no answer"))
    assert feed(machine, TimePassed()) == [SagaStep.AUTHORIZE], "again"
    feed(machine, Failed("no answer"))
    assert feed(machine, TimePassed(), now_ms=BUY_MS) == [SagaStep.VOID]
    assert feed(machine, Failed("no answer"), TimePassed(), SUCCESS) == [
        SagaStep.VOID,
        SagaStep.RELEASE,
    ]
    feed(machine, SUCCESS)
    assert (machine.log.stage, machine.log.reason) == (Stage.FAILED, "TIMED_OUT")


def test_refused_retry_is_compensated() -> None:
    machine = Saga(start_log(0))
    feed(machine, *[SUCCESS] * 3, Failed("no answer"), TimePassed())
    assert feed(machine, Refused("CARD_GONE"), SUCCESS) == [SagaStep.VOID, SagaStep.RELEASE]


def test_pivot_never_times_out() -> None:
    machine = Saga(start_log(0))
    feed(machine, *[SUCCESS] * 4, Failed("no answer"))
    assert feed(machine, TimePassed(), now_ms=10 * BUY_MS) == [SagaStep.TAKE]
    assert feed(machine, Refused("RESERVATION_OVER")) == [SagaStep.VOID]


def test_cancellation_stops_if_the_shipment_has_left() -> None:
    machine = Saga(start_log(0))
    assert feed(machine, *[SUCCESS] * 9)[-1] is SagaStep.RECORD
    assert feed(machine, Refused("ORDER_CANCELLED"), Refused("SHIPMENT_SENT")) == [SagaStep.RECALL]
    assert (machine.log.stage, machine.deadline()) == (Stage.CANCELLED, None)


def test_a_failing_carrier_and_mail_server_are_both_tried_and_reported() -> None:
    machine, failure = Saga(start_log(0)), Failed("no answer")
    assert feed(machine, *[SUCCESS] * 8)[-1] is SagaStep.SHIP
    feed(machine, *[failure, TimePassed()] * (saga.MAIL_AFTER_ATTEMPTS - 1))
    assert feed(machine, failure, failure) == [SagaStep.MAIL]
    assert set(feed(machine, *[TimePassed(), failure] * saga.STUCK_ATTEMPTS)) == {SagaStep.SHIP}
    assert saga.is_stuck(machine.log, 1)
    assert feed(machine, TimePassed(), *[SUCCESS] * 3)[-1] is SagaStep.MAIL
    assert machine.log.stage is Stage.DONE


def test_a_challenge_is_waited_for_and_answered() -> None:
    machine = Saga(start_log(0))
    assert feed(machine, *[SUCCESS] * 3, Challenged("who?"))[-1] is SagaStep.AUTHORIZE
    assert machine.deadline() == 1 + saga.CHALLENGE_MS
    assert feed(machine, TimePassed()) == []
    assert feed(machine, Answered("me")) == [SagaStep.AUTHORIZE]
    assert machine.log.answer == "me"


def test_unanswered_challenge_expires() -> None:
    machine = Saga(start_log(0))
    feed(machine, *[SUCCESS] * 3, Challenged("who?"))
    assert feed(machine, TimePassed(), now_ms=2 * saga.CHALLENGE_MS) == [SagaStep.VOID]
    assert machine.log.reason == "CHALLENGE_EXPIRED"


def test_interrupted_saga_compensates_steps_that_its_log_does_not_show() -> None:
    machine = Saga(start_log(0)._replace(has_promotions=True))
    steps = feed(machine, TimePassed(), *[SUCCESS] * 4, now_ms=BUY_MS)
    assert steps == [SagaStep.VOID, SagaStep.DISMISS, SagaStep.UNREDEEM, SagaStep.RELEASE]
    assert (machine.log.stage, machine.log.reason) == (Stage.FAILED, "TIMED_OUT")


EVENTS = st.one_of(
    st.builds(saga.Waiting, st.just("later")),
    st.builds(saga.Fulfilled, st.just("tracking")),
    st.just(SUCCESS),
    st.just(SUCCESS),
    st.builds(Refused, st.just("NO")),
    st.builds(Failed, st.just("?")),
    st.builds(Challenged, st.just("who?")),
    st.builds(Answered, st.just("me")),
    st.just(TimePassed()),
)


@given(st.lists(EVENTS, max_size=40), st.integers(1, BUY_MS), st.integers(0, 8), st.booleans())
def test_saga_terminates_after_any_events(
    events: list[SagaEvent], tick_ms: int, successes: int, has_options: bool
) -> None:
    log = start_log(0)._replace(has_promotions=has_options, is_choreographed=has_options)
    machine, now_ms = Saga(log), 0
    events = [SUCCESS] * successes + events
    for event in events:
        now_ms += tick_ms
        is_calling = machine.log.entries[-1].state == "started"
        if is_calling or isinstance(event, TimePassed | Answered | saga.Fulfilled):
            machine.handle(event, now_ms)
        machine.validate()
        assert saga.from_value(saga.as_value(machine.log)) == machine.log
    for _ in range(30):
        due_ms = machine.deadline()
        if due_ms is None:
            break
        now_ms = max(now_ms, due_ms)
        for event in (TimePassed(), SUCCESS):
            if machine.log.entries[-1].state == "started" or event != SUCCESS:
                machine.handle(event, now_ms)
                machine.validate()
    assert machine.log.stage in saga.FINAL_STAGES


@pytest.mark.parametrize("value", [None, [], ["buying", [], 0, "", "", ""][:3]])
def test_malformed_log_is_rejected(value: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        saga.from_value(value)  # type: ignore[arg-type]


def test_a_late_answer_is_refused_before_its_timer_fires() -> None:
    machine = Saga(start_log(0))
    feed(machine, *[SUCCESS] * 3, Challenged("who?"))
    assert feed(machine, Answered("me"), now_ms=2 * saga.CHALLENGE_MS) == [SagaStep.VOID]
    assert machine.log.reason == "CHALLENGE_EXPIRED"
