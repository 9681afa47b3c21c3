"""The `typed` codec with dataclasses and real Pydantic models."""

import pickle
import traceback
import warnings
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from typing import Annotated, Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

from dynamo_client import MSGPACK, CannotDecode, CannotEncode, InvalidRequest, LossyValue, typed
from dynamo_client.codecs import decode_value, encode_value


class State(Enum):
    NEW = "new"
    PAID = "paid"


@dataclass(frozen=True)
class Line:
    sku: str
    price: Decimal


@dataclass
class Order:
    id: UUID
    placed: datetime
    lines: list[Line]
    state: State = State.NEW
    tags: set[str] = field(default_factory=set)
    by_day: dict[date, tuple[int, bytes]] = field(default_factory=dict)


class Account(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True, extra="forbid")

    name: str = pydantic.Field(alias="fullName", min_length=1)
    password: pydantic.SecretStr
    site: pydantic.HttpUrl
    address: IPv4Address
    state: State
    opened: datetime
    balance: Decimal
    lines: tuple[Line, ...] = ()

    @pydantic.computed_field
    def initial(self) -> str:
        return self.name[0]


@dataclass
class Household:
    head: Account
    guest: Account | None = None


@pydantic.dataclasses.dataclass
class Rating:
    stars: int = pydantic.Field(le=5)


class Card(pydantic.BaseModel):
    kind: Literal["card"] = "card"


class Cash(pydantic.BaseModel):
    kind: Literal["cash"] = "cash"


Payment = Annotated[Card | Cash, pydantic.Field(discriminator="kind")]
NOW = datetime(2024, 2, 29, 9, 30, 0, 123456, UTC)
LINE = Line("tea", Decimal("19.90"))
ORDER = Order(UUID(int=7), NOW, [LINE], State.PAID, {"gift"}, {NOW.date(): (1, b"\xff")})
ACCOUNT = Account(
    fullName="Ann",
    password=pydantic.SecretStr("secret"),
    site=pydantic.HttpUrl("https://example.com/"),
    address=IPv4Address("127.0.0.1"),
    state=State.NEW,
    opened=NOW,
    balance=Decimal("0.10"),
    lines=(LINE,),
)


@pytest.mark.parametrize(
    ("value_type", "value"),
    [
        (Order, ORDER),
        (list[Line], [LINE, LINE]),
        (Account, ACCOUNT),
        (dict[str, Account], {"ann": ACCOUNT}),
        (Household, Household(ACCOUNT, ACCOUNT)),
        (Household, Household(ACCOUNT)),
        (Rating, Rating(stars=4)),
        (Payment, Cash()),
        (list[Payment], [Cash(), Card()]),
    ],
)
def test_values_round_trip(value_type, value):
    codec = pickle.loads(pickle.dumps(typed(value_type)))
    assert decode_value(codec, encode_value(codec, value)) == value


def test_a_struct_is_stored_by_field_name_and_validated():
    class Line(msgspec.Struct):
        price: Decimal

    payload = encode_value(typed(Line), Line(Decimal("4.50")))
    assert decode_value(MSGPACK, payload) == {"price": Decimal("4.50")}
    assert decode_value(typed(Line), payload) == Line(Decimal("4.50"))
    with pytest.raises(CannotEncode, match="price"):
        encode_value(typed(Line), Line([]))


def test_typed_and_untyped_clients_share_values():
    plain = {"sku": "tea", "price": Decimal("19.90")}
    assert MSGPACK.decode(encode_value(typed(Line), LINE)) == plain
    assert decode_value(typed(Line), MSGPACK.encode({**plain, "added_later": 1})) == LINE


def test_fields_added_with_defaults_read_old_values():
    old = MSGPACK.encode({"id": UUID(int=7), "placed": NOW, "lines": []})
    assert decode_value(typed(Order), old) == Order(UUID(int=7), NOW, [])


@pytest.mark.parametrize(
    ("value_type", "value", "field_name"),
    [
        (Line, Line(3, Decimal(1)), "sku"),
        (Order, LINE, "id"),
        (Account, ACCOUNT.model_copy(update={"name": ""}), "name"),
        (Rating, {"stars": 6}, "stars"),
    ],
)
def test_an_invalid_value_is_refused_by_field(value_type, value, field_name):
    with pytest.raises(CannotEncode, match=field_name):
        encode_value(typed(value_type), value)


def test_a_stored_value_of_another_shape_names_the_field():
    with pytest.raises(CannotDecode, match="price"):
        decode_value(typed(Line), MSGPACK.encode({"sku": "tea"}))


def test_an_ambiguous_type_is_refused_at_once():
    with pytest.raises(InvalidRequest, match="cannot build a codec"):
        typed(Line | Order)


def test_errors_do_not_quote_a_secret():
    with pytest.raises(CannotDecode, match="fullName: Field required") as refused:
        decode_value(typed(Account), MSGPACK.encode({"password": "hunter2"}))
    assert "hunter2" not in "".join(traceback.format_exception(refused.value.__cause__))
    assert "hunter2" not in str(refused.value)


@dataclass(frozen=True)
class GiftLine(Line):
    message: str


class DebitCard(Card):
    bank: str


class Wallet(pydantic.BaseModel):
    cards: dict[str, Card]


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class Login(pydantic.BaseModel):
    password: Annotated[str, pydantic.AfterValidator(lambda text: f"hash of {text}")]


class Point(TypedDict):
    x: int


@pytest.mark.parametrize(
    ("value_type", "value", "loss"),
    [
        (list[Line], [LINE, GiftLine("tea", Decimal(1), "Hi")], "GiftLine.message is lost"),
        (Wallet, Wallet(cards={"ann": DebitCard(bank="x")}), "DebitCard.bank is lost"),
        (Price, Price(5), "Price.cents reads back as another value"),
        (Login, Login(password="x"), "Login.password reads back as another value"),
        (Point, {"x": 1, "y": 2}, "Point reads back with fewer keys"),
        (tuple[msgspec.defstruct("Empty", []), Point], ({}, {"x": 1, "y": 2}), "fewer keys"),
    ],
)
def test_a_value_that_reads_back_differently_is_refused(value_type, value, loss):
    with warnings.catch_warnings(action="ignore"), pytest.raises(CannotEncode, match=loss) as error:
        encode_value(typed(value_type), value)
    assert isinstance(error.value.__cause__, LossyValue)


def test_conversions_and_transient_fields_are_accepted():
    class Draft(pydantic.BaseModel):
        is_dirty: bool = pydantic.Field(False, exclude=True)

    @dataclass
    class Reading:
        value: float
        line: Line
        anything: Any
        draft: Draft
        seen: object = field(default=None, compare=False)

        def __post_init__(self):
            self.seen = id(self)

    reading = Reading(float("nan"), Line("tea", 0.1), (LINE, {1}), Draft(is_dirty=True))
    read = decode_value(typed(Reading), encode_value(typed(Reading), reading))
    assert (read.line.price, read.draft) == (Decimal("0.1"), Draft())


def test_a_model_that_allows_extras_keeps_the_fields_of_a_newer_program():
    class Item(pydantic.BaseModel, extra="allow"):
        sku: str

    item = decode_value(typed(Item), MSGPACK.encode({"sku": "tea", "added_later": 1}))
    assert MSGPACK.decode(encode_value(typed(Item), item)) == {"sku": "tea", "added_later": 1}
