"""The saga's machine by itself: what it asks for next, whatever it is told."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from dynamo_shop.checkout import saga
from dynamo_shop.checkout.saga import (
    BUY_MS,
    BUYING,
    FINISHING,
    Answered,
    Call,
    Challenged,
    Event,
    Failed,
    Refused,
    Saga,
    Save,
    Stage,
    Step,
    Succeeded,
    TimePassed,
    begun,
)

SUCCESS: Event = Succeeded()


def called(effects: list[saga.Effect]) -> list[Step]:
    """The steps asked for; each after a save."""
    steps = [effect.step for effect in effects if isinstance(effect, Call)]
    assert not steps or isinstance(effects[0], Save), "nothing is asked before the log is durable"
    return steps


def through(machine: Saga, *events: Event, now_ms: int = 1) -> list[Step]:
    return [step for event in events for step in called(machine.handle(event, now_ms))]


def test_a_purchase_goes_through() -> None:
    machine = Saga(begun(0))
    steps = through(machine, *[SUCCESS] * (len(BUYING) + len(FINISHING)))
    assert steps == [*BUYING[1:], *FINISHING]
    assert (machine.log.stage, machine.deadline()) == (Stage.DONE, None)
    machine.validate()


def test_a_declined_card_gives_the_goods_back() -> None:
    machine = Saga(begun(0))
    steps = through(machine, *[SUCCESS] * 3, Refused("CARD_DECLINED"), SUCCESS)
    assert steps == [Step.RESERVE, Step.FRAUD, Step.AUTHORIZE, Step.RELEASE]
    assert (machine.log.stage, machine.log.reason) == (Stage.FAILED, "CARD_DECLINED")


def test_what_nobody_answers_in_time_is_undone_as_well() -> None:
    machine = Saga(begun(0))
    through(machine, *[SUCCESS] * 3, Failed("no answer"))
    assert through(machine, TimePassed()) == [Step.AUTHORIZE], "again"
    through(machine, Failed("no answer"))
    assert through(machine, TimePassed(), now_ms=BUY_MS) == [Step.VOID]
    assert through(machine, Failed("no answer"), TimePassed(), SUCCESS) == [Step.VOID, Step.RELEASE]
    through(machine, SUCCESS)
    assert (machine.log.stage, machine.log.reason) == (Stage.FAILED, "TIMED_OUT")


def test_a_refusal_after_an_attempt_without_an_answer_is_undone_as_well() -> None:
    machine = Saga(begun(0))
    through(machine, *[SUCCESS] * 3, Failed("no answer"), TimePassed())
    assert through(machine, Refused("CARD_GONE"), SUCCESS) == [Step.VOID, Step.RELEASE]


def test_the_pivot_is_never_given_up() -> None:
    machine = Saga(begun(0))
    through(machine, *[SUCCESS] * 4, Failed("no answer"))
    assert through(machine, TimePassed(), now_ms=10 * BUY_MS) == [Step.TAKE]
    assert through(machine, Refused("RESERVATION_OVER")) == [Step.VOID]


def test_nothing_is_given_back_for_a_parcel_that_has_left() -> None:
    machine = Saga(begun(0))
    assert through(machine, *[SUCCESS] * 9)[-1] is Step.RECORD
    assert through(machine, Refused("ORDER_CANCELLED"), Refused("SHIPMENT_SENT")) == [Step.RECALL]
    assert (machine.log.stage, machine.deadline()) == (Stage.CANCELLED, None)


def test_a_challenge_is_waited_for_and_answered() -> None:
    machine = Saga(begun(0))
    assert through(machine, *[SUCCESS] * 3, Challenged("who?"))[-1] is Step.AUTHORIZE
    assert machine.deadline() == 1 + saga.CHALLENGE_MS
    assert through(machine, TimePassed()) == []
    assert through(machine, Answered("me")) == [Step.AUTHORIZE]
    assert machine.log.answer == "me"


def test_nobody_answers_a_challenge() -> None:
    machine = Saga(begun(0))
    through(machine, *[SUCCESS] * 3, Challenged("who?"))
    assert through(machine, TimePassed(), now_ms=2 * saga.CHALLENGE_MS) == [Step.VOID]
    assert machine.log.reason == "CHALLENGE_EXPIRED"


EVENTS = st.one_of(
    st.just(SUCCESS),
    st.just(SUCCESS),
    st.builds(Refused, st.just("NO")),
    st.builds(Failed, st.just("?")),
    st.builds(Challenged, st.just("who?")),
    st.builds(Answered, st.just("me")),
    st.just(TimePassed()),
)


@given(st.lists(EVENTS, max_size=40), st.integers(1, BUY_MS))
def test_whatever_happens_all_that_was_begun_ends(events: list[Event], tick_ms: int) -> None:
    machine, now_ms = Saga(begun(0)), 0
    for event in events:
        now_ms += tick_ms
        is_asked = machine.log.entries[-1].state == "started"
        if is_asked or isinstance(event, TimePassed | Answered):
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
    assert machine.log.stage in saga.ENDS


@pytest.mark.parametrize("value", [None, [], ["buying", [], 0, "", "", ""][:3]])
def test_what_is_no_log_is_told(value: object) -> None:
    with pytest.raises((TypeError, ValueError)):
        saga.from_value(value)  # type: ignore[arg-type]
