"""A changed type reads an old value as its library reads the JSON of that value."""

from dataclasses import make_dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pydantic import AliasChoices, AliasPath, BaseModel, Field, create_model

from dynamo_client import MSGPACK, typed
from dynamo_client._requests.codec_checks import begin_update

pytestmark = pytest.mark.slow


class State(Enum):
    NEW = "new"


NUMBERS, PRICES = st.integers(-(10**9), 10**9), st.decimals(0, 1000, places=2)
CHANGES: list[tuple[Any, Any, st.SearchStrategy[Any]]] = [
    (int, float, NUMBERS),
    (int, Decimal, NUMBERS),
    (int, int | str | None, NUMBERS),
    (float, Decimal, PRICES.map(float)),
    (Decimal, str, PRICES),
    (str, Decimal, PRICES.map(str)),
    (UUID, str, st.uuids()),
    (str, UUID, st.uuids().map(str)),
    (datetime, str, st.datetimes(timezones=st.just(UTC))),
    (str, date, st.dates().map(str)),
    (str, State, st.just("new")),
    (State, str, st.just(State.NEW)),
    (list[UUID], set[str], st.lists(st.uuids(), max_size=2)),
    (list[int], tuple[int, ...], st.lists(NUMBERS, max_size=2)),
    (dict[int, int], dict[str, int], st.dictionaries(NUMBERS, NUMBERS, max_size=2)),
    (dict[str, int], dict[int, int], st.dictionaries(NUMBERS.map(str), NUMBERS, max_size=2)),
]


def define(library: str, fields: list[Any]) -> Any:
    if library == "pydantic":
        return create_model("Model", **{name: (*rest, ...)[:2] for name, *rest in fields})
    return (make_dataclass if library == "dataclass" else msgspec.defstruct)("Model", fields)


@pytest.mark.parametrize("library", ["dataclass", "struct", "pydantic"])
@settings(max_examples=15, deadline=None)
@given(values=st.tuples(*(change[2] for change in CHANGES)), mask=st.integers(0, 2**16 - 1))
def test_fields_are_added_removed_reordered_and_retyped(
    library: str, values: Any, mask: int
) -> None:
    before = [(f"f{at}", change[0]) for at, change in enumerate(CHANGES)]
    after = [(f"f{at}", change[~mask >> at & 1]) for at, change in enumerate(CHANGES)]
    old = define(library, [*before, ("removed", int, 1)])
    new = define(library, [*reversed(after), ("added", int, 2)])
    value = old(**{f"f{at}": each for at, each in enumerate(values)})
    if library == "pydantic":
        expected = new.model_validate_json(value.model_dump_json())
    else:
        expected = msgspec.json.decode(msgspec.json.encode(value), type=new)
    update = begin_update(typed(new))
    read = update.decode(typed(old).encode(value))
    assert read == expected
    assert MSGPACK.decode(update.encode(read))["removed"] == 1


@pytest.mark.parametrize("is_random", [False, True])
@pytest.mark.parametrize(
    "alias",
    ["mail", AliasChoices("email", "mail"), AliasChoices("mail", "email"), AliasPath("all", 0)],
)
def test_a_field_is_renamed_with_an_alias(alias: Any, is_random: bool) -> None:
    class User(BaseModel, defer_build=True):
        email: str = Field("", validation_alias=alias)
        nonce: Annotated[str, pydantic.AfterValidator(lambda _: uuid4().hex * is_random)] = ""

        def __eq__(self, other: object) -> bool:
            """Ignore the nonce, or the write would be refused as lossy."""
            return isinstance(other, User) and self.email == other.email

    stored = {"mail": "old", "all": ["old"]}
    update = begin_update(codec := typed(list[User]))
    users = update.decode(MSGPACK.encode([stored]))
    assert users == [User.model_validate(stored)]
    users[0].email = "new"
    assert codec.decode(update.encode(users))[0].email == "new"


def test_an_alias_does_not_take_the_value_of_another_field() -> None:
    class Link(BaseModel):
        id: int = Field(alias="_id")
        remote: int = Field(alias="id")

    link = Link(_id=1, id=2)
    assert typed(Link).decode(typed(Link).encode(link)) == link


def test_a_validator_around_the_model_migrates_it() -> None:
    class Price(BaseModel):
        cents: int = 0

    migrate = pydantic.BeforeValidator(lambda old: {"cents": old["euros"] * 100})
    codec = typed(list[Annotated[Price, migrate]])
    assert codec.decode(MSGPACK.encode([{"euros": 2}])) == [Price(cents=200)]


@pytest.mark.parametrize("library", ["dataclass", "pydantic"])
def test_only_the_retyped_field_becomes_text(library: str) -> None:
    codec, id = typed(define(library, [("id", str), ("extra", Any)])), uuid4()
    read = codec.decode(MSGPACK.encode({"id": id, "extra": {1: id}}))
    assert (read.id, read.extra) == (str(id), {1: id})
