"""The `typed` codec with dataclasses and real Pydantic models."""

import pickle
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from ipaddress import IPv4Address
from uuid import UUID

import msgspec
import pydantic
import pytest

from dynamo_client import MSGPACK, CannotDecode, CannotEncode, InvalidRequest, typed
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
