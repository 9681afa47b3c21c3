"""The rules of a payment: every step in every state, what may be moved, and what is left to do."""

import pytest

from dynamo_client import MSGPACK
from dynamo_shop.domain.errors import Full, NotThere, Precluded, Refused, Unreadable
from dynamo_shop.domain.money import Money
from dynamo_shop.payment.events import (
    NO_MONEY,
    Event,
    Intent,
    Phase,
    Step,
    as_value,
    from_value,
)
from dynamo_shop.payment.logic import (
    ALL,
    EVENTS_MAX,
    EXPIRED_THERE,
    LOOK_AFTER_MS,
    NOTHING,
    UNANSWERED_MS,
    Payment,
    Request,
    State,
    applied,
    left_to_do,
    next_look_ms,
    next_move,
)

PRICE, PART = Money.of("EUR", 10), Money.of("EUR", "2.50")
INTENT = Intent("order", "card-1", "4242")
UNASKED = (Step.CREATE, Step.EXPIRE, Step.DISPUTE)

TABLE = """
                    CREATE  AUTHORIZE  CONFIRM    CAPTURE  VOID     REFUND   EXPIRE  DISPUTE
NONE                CREATED -          -          -        VOIDED   -        -       -
CREATED             =       AUTHORIZED -          -        VOIDED   -        EXPIRED -
REQUIRES_ACTION     =       -          AUTHORIZED -        VOIDED   -        EXPIRED -
AUTHORIZED          =       -          -          CAPTURED VOIDED   -        -       -
PARTIALLY_CAPTURED  =       -          -          CAPTURED CAPTURED -        -       DISPUTED
CAPTURED            =       -          -          -        -        REFUNDED -       DISPUTED
PARTIALLY_REFUNDED  =       -          -          -        -        REFUNDED -       DISPUTED
REFUNDED            =       -          -          -        -        -        -       DISPUTED
DECLINED            =       -          -          -        =        -        -       -
VOIDED              =       -          -          -        =        -        -       -
EXPIRED             =       -          -          -        =        -        -       -
DISPUTED            =       -          -          -        -        -        -       -
"""
"""What a step makes of a payment; `=`: nothing, it is fulfilled; `-`: it is refused."""
HEAD, *ROWS = [line.split() for line in TABLE.strip().splitlines()]
PAIRS = [
    (State(state), Step(step), outcome)
    for state, *outcomes in ROWS
    for step, outcome in zip(HEAD, outcomes, strict=True)
]

WAYS: dict[State, tuple[tuple[Step, Phase, Money | None], ...]] = {
    State.NONE: (),
    State.CREATED: ((Step.CREATE, Phase.SUCCEEDED, None),),
}
"""By which steps a state is reached."""
for state, before, *last in (
    (State.REQUIRES_ACTION, State.CREATED, Step.AUTHORIZE, Phase.CHALLENGED, None),
    (State.AUTHORIZED, State.CREATED, Step.AUTHORIZE, Phase.SUCCEEDED, None),
    (State.DECLINED, State.CREATED, Step.AUTHORIZE, Phase.FAILED, None),
    (State.VOIDED, State.CREATED, Step.VOID, Phase.SUCCEEDED, None),
    (State.EXPIRED, State.CREATED, Step.EXPIRE, Phase.SUCCEEDED, None),
    (State.PARTIALLY_CAPTURED, State.AUTHORIZED, Step.CAPTURE, Phase.SUCCEEDED, PART),
    (State.CAPTURED, State.AUTHORIZED, Step.CAPTURE, Phase.SUCCEEDED, None),
    (State.PARTIALLY_REFUNDED, State.CAPTURED, Step.REFUND, Phase.SUCCEEDED, PART),
    (State.REFUNDED, State.CAPTURED, Step.REFUND, Phase.SUCCEEDED, None),
    (State.DISPUTED, State.CAPTURED, Step.DISPUTE, Phase.SUCCEEDED, None),
):
    WAYS[state] = (*WAYS[before], tuple(last))  # type: ignore[assignment]


def wish(step: Step, id: str = "", amount: Money | None = None, remark: str = "") -> Event:
    """What a caller wants; by default with an id of its own, and all of the money."""
    if step is Step.CREATE:
        return Event(step, Phase.SUCCEEDED, "", 1, amount or PRICE, "", INTENT)
    phase = Phase.SUCCEEDED if step in UNASKED else Phase.REQUESTED
    remark = remark or ("" if amount or step in UNASKED else ALL)
    return Event(step, phase, id or f"another {step}", 1, amount or NO_MONEY, remark)


def fulfilled(payment: Payment, wanted: Event, answer: Phase = Phase.SUCCEEDED) -> Payment:
    """The payment after a wish, if the provider answers so."""
    while (move := next_move(payment, wanted)) is not None:
        if isinstance(move, Request):
            move = move.asked._replace(
                phase=answer, remark="" if answer is answer.SUCCEEDED else "R"
            )
        payment = applied(payment, move)
    return payment


def in_state(state: State) -> Payment:
    payment = NOTHING
    for step, phase, amount in WAYS[state]:
        payment = fulfilled(payment, wish(step, f"first {step}", amount), phase)
    assert payment.state is state
    return payment


def test_the_table_has_all_pairs() -> None:
    assert {pair[:2] for pair in PAIRS} == {(state, step) for state in State for step in Step}


@pytest.mark.parametrize(("state", "step", "outcome"), PAIRS)
def test_every_step_in_every_state(state: State, step: Step, outcome: str) -> None:
    payment = in_state(state)
    if outcome == "-":
        with pytest.raises(NotThere if state is State.NONE else Precluded) as refused:
            next_move(payment, wish(step))
        assert refused.value.reason in ("NOT_FOUND", "ILLEGAL_TRANSITION")
    elif outcome == "=":
        assert next_move(payment, wish(step)) is None
    else:
        after = fulfilled(payment, wish(step))
        assert after.state is State(outcome)
        assert next_move(after, wish(step)) is None, "the same again changes nothing"


@pytest.mark.parametrize("state", State)
@pytest.mark.parametrize("step", Step)
def test_no_event_is_believed_that_cannot_come_next(state: State, step: Step) -> None:
    payment = in_state(state)
    allowed = {Step(s) for a, s, outcome in PAIRS if a is state and outcome not in "=-"}
    answer = Event(step, Phase.FAILED, "r", 1, PART)
    with pytest.raises(Unreadable):
        applied(payment, answer)
    if step not in allowed:
        with pytest.raises(Unreadable):
            applied(payment, wish(step))


@pytest.mark.parametrize("step", [Step.AUTHORIZE, Step.CAPTURE, Step.VOID, Step.REFUND])
def test_a_request_is_open_until_it_is_answered_and_ends_before_any_other(step: Step) -> None:
    before = {Step.AUTHORIZE: State.CREATED, Step.REFUND: State.CAPTURED}
    payment = in_state(before.get(step, State.AUTHORIZED))
    asked = next_move(payment, wish(step, "r1"))
    assert isinstance(asked, Event)
    open_one = applied(payment, asked)
    assert (open_one.state, open_one.aside) == (payment.state, payment.aside)
    for other in (wish(step, "r1"), wish(Step.VOID, "r2"), wish(Step.REFUND, "r3")):
        assert next_move(open_one, other) == Request(asked, Phase.REQUESTED)
    unknown = applied(open_one, asked._replace(phase=Phase.UNKNOWN))
    assert next_move(unknown, wish(step, "r1")) == Request(asked, Phase.UNKNOWN)
    with pytest.raises(Unreadable):
        applied(open_one, asked._replace(request_id="r2"))


def test_what_is_voided_first_is_never_created_or_authorized() -> None:
    payment = fulfilled(NOTHING, wish(Step.VOID))
    assert payment.sequence == 1, "the provider is not asked"
    for late in (Step.CREATE, Step.AUTHORIZE):
        with pytest.raises(Precluded) as refused:
            next_move(payment, wish(late))
        assert refused.value.reason == "ILLEGAL_TRANSITION"


def test_money_moves_in_parts_and_never_more_than_there_is() -> None:
    payment = in_state(State.AUTHORIZED)
    for number in range(3):
        payment = fulfilled(payment, wish(Step.CAPTURE, f"c{number}", PART))
    assert (payment.captured, payment.aside) == (PART.times(3), PART)
    with pytest.raises(Precluded, match=r"2\.5 EUR is left to capture"):
        next_move(payment, wish(Step.CAPTURE, "c9", PART + PART))
    payment = fulfilled(payment, wish(Step.VOID))
    assert (payment.state, payment.captured) == (State.CAPTURED, PART.times(3))
    payment = fulfilled(payment, wish(Step.REFUND, "r1", PART))
    assert payment.state is State.PARTIALLY_REFUNDED
    with pytest.raises(Precluded, match="5 EUR is left to refund"):
        next_move(payment, wish(Step.REFUND, "r2", PRICE))
    assert fulfilled(payment, wish(Step.REFUND, "r3")).refunded == PART.times(3)


@pytest.mark.parametrize("amount", [Money("EUR", 0), PART.times(-1), Money.of("EUR", "0.001")])
def test_what_is_no_price_cannot_be_paid(amount: Money) -> None:
    with pytest.raises(Refused, match="cannot be paid"):
        next_move(NOTHING, wish(Step.CREATE, amount=amount))
    with pytest.raises(Refused, match="cannot be paid"):
        next_move(in_state(State.AUTHORIZED), wish(Step.CAPTURE, amount=amount))
    with pytest.raises(Refused, match="is in EUR"):
        next_move(in_state(State.AUTHORIZED), wish(Step.CAPTURE, amount=Money.of("USD", 1)))


def test_an_id_stands_for_one_request() -> None:
    payment = fulfilled(in_state(State.AUTHORIZED), wish(Step.CAPTURE, "r1", PART))
    others = (wish(Step.CAPTURE, "r1"), wish(Step.CAPTURE, "r1", PRICE), wish(Step.VOID, "r1"))
    for other in (*others, wish(Step.CREATE, amount=PART)):
        with pytest.raises(Precluded) as refused:
            next_move(payment, other)
        assert refused.value.reason == "IDEMPOTENCY_MISMATCH"


@pytest.mark.parametrize("step", [Step.CAPTURE, Step.VOID, Step.REFUND])
def test_what_the_provider_declined_is_declined_again(step: Step) -> None:
    payment = in_state(State.CAPTURED if step is Step.REFUND else State.AUTHORIZED)
    for _ in range(2):
        with pytest.raises(Precluded, match=f"declined to {step.lower()}"):
            payment = fulfilled(payment, wish(step), Phase.FAILED)
    assert fulfilled(payment, wish(step, "another")).state is not payment.state


def test_an_authorization_that_expired_at_the_provider_is_over() -> None:
    for state, after in (
        (State.AUTHORIZED, State.EXPIRED),
        (State.PARTIALLY_CAPTURED, State.CAPTURED),
    ):
        asked = next_move(in_state(state), wish(Step.CAPTURE))
        assert isinstance(asked, Event)
        failed = asked._replace(phase=Phase.FAILED, remark=EXPIRED_THERE)
        payment = applied(applied(in_state(state), asked), failed)
        assert (payment.state, payment.aside.nanos) == (after, 0)


def test_a_payment_has_so_many_events() -> None:
    payment, cent = in_state(State.AUTHORIZED), Money.of("EUR", "0.01")
    while payment.sequence < EVENTS_MAX:
        payment = fulfilled(payment, wish(Step.CAPTURE, f"r{payment.sequence}", cent))
    with pytest.raises(Full):
        next_move(payment, wish(Step.CAPTURE, "one more", cent))
    assert fulfilled(payment, wish(Step.VOID)).state is State.CAPTURED


def test_somebody_looks_after_what_callers_leave() -> None:
    created = in_state(State.CREATED)
    assert next_look_ms(created, 2) == 1 + LOOK_AFTER_MS
    assert next_look_ms(created, 1 + LOOK_AFTER_MS) == 1 + 2 * LOOK_AFTER_MS
    assert left_to_do(created, UNANSWERED_MS) is None
    expire = left_to_do(created, UNANSWERED_MS + 1)
    assert expire is not None
    expired = fulfilled(created, expire)
    assert expired.state is State.EXPIRED
    assert next_look_ms(expired, 5) is None
    asked = next_move(created, wish(Step.AUTHORIZE))
    assert isinstance(asked, Event)
    open_one = applied(created, asked)
    assert left_to_do(open_one, 2) == asked
    assert next_look_ms(open_one, 100 * UNANSWERED_MS) == 1 + 100 * UNANSWERED_MS
    for state in set(State) - {State.CREATED, State.REQUIRES_ACTION}:
        assert next_look_ms(in_state(state), 5) is None


def test_events_read_back() -> None:
    for event in (wish(Step.CREATE), wish(Step.CAPTURE, "r1", PART), wish(Step.VOID, "r2")):
        assert from_value(MSGPACK.decode(MSGPACK.encode(as_value(event)))) == event
    assert wish(Step.CREATE).kind == "CREATED"
    assert wish(Step.CAPTURE).kind == "CAPTURE_REQUESTED"


@pytest.mark.parametrize("value", [None, 5, [], [2, *as_value(wish(Step.VOID))[1:]], ["x"] * 8])
def test_what_is_no_event_is_told(value: object) -> None:
    with pytest.raises(Unreadable):
        from_value(value)


def test_a_payment_stored_with_other_decimals_can_be_captured_and_refunded() -> None:
    stored = Money.of("RWF", "10.50")
    with pytest.raises(Refused):
        next_move(NOTHING, wish(Step.CREATE, amount=stored))
    payment = fulfilled(applied(NOTHING, wish(Step.CREATE, amount=stored)), wish(Step.AUTHORIZE))
    payment = fulfilled(payment, wish(Step.CAPTURE, amount=stored))
    payment = fulfilled(payment, wish(Step.REFUND))
    assert (payment.state, payment.refunded) == (State.REFUNDED, stored)
