"""Items that merge by themselves, in tables of the rule `crdt`: what an application counts with.

    page = db.table("document").map("front page")
    await page.counter("visits").add(1)
    await page.set("tags").add("news")
    await page.get()                                  {"visits": 1, "tags": {"news"}}

A change is sent as what it is, not as what comes out, so nothing is read before (but for what is
taken out: that is what was seen, and no more). Two changes at one time both count, and there are no
siblings.
"""

from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Self

from dynamo.crdt import documents
from dynamo.crdt.entries import Entry, Kind, Path, Removal
from dynamo.errors import InvalidRequest
from dynamo.records.codec import decode_shown
from dynamo.records.record import Value
from dynamo_client._requests.document import Changing, Together
from dynamo_client.codecs import Codec, decoded, encoded, lists_to_tuples
from dynamo_client.errors import CannotDecode, CannotEncode
from dynamo_client.item import Item


class Part:
    """Something in a document: the item itself, or a field of a map."""

    _kind: Kind

    def __init__(self, document: Changing, path: Path = ()) -> None:
        self.document, self._path = document, path

    async def get(self) -> Any:
        """What it is now."""
        entries = (await self.document.read()).values
        return documents.read(
            entries, self._path, self._kind, partial(decoded, self.document.codec)
        )

    @asynccontextmanager
    async def atomic(self) -> AsyncIterator[Self]:
        """The same part, whose changes wait until the block ends, and are one then: all of them are
        done or none, and nobody sees a half. After an error in the block nothing is sent.

        Reads show what was there at the first of them. That is what is taken out; what others bring
        meanwhile stays. Raises at the end what a single change raises.
        """
        together = Together(self.document)
        yield self.of(together)
        await together.send()

    def of(self, document: Changing) -> Self:
        """This part, changed in another way."""
        return type(self)(document, self._path)

    async def _put(self, content: Any) -> None:
        await self.document.add(Entry(self._path, self._kind, content))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({'.'.join(self._path)})"


class Counter(Part):
    """A number that is added to. Whatever is tried again is counted once."""

    _kind = Kind.COUNTER

    async def add(self, amount: int = 1) -> None:
        """Count up, or down by a negative amount.

        Raises Unavailable with the outcome `not applied`; OutcomeUnknown if nobody can tell within
        the time whether it was counted: then `db.outcome` is to be asked, not `add` called again.
        """
        await self._put(amount)


class Set(Part):
    """Elements, each once. One that is added while somebody removes it stays."""

    _kind = Kind.SET

    async def add(self, element: Any) -> None:
        """Put an element in: anything hashable that the table's codec can write."""
        payload = encoded(self.document.codec, element)
        try:
            hash(element)
            _element(self.document.codec, payload)  # one unreadable element breaks the whole set
        except (TypeError, CannotDecode) as error:
            raise CannotEncode(f"no element of a set: {error}") from None
        await self._put(payload)

    async def remove(self, element: Any) -> None:
        """Take an element out, if it is there."""
        packed = encoded(self.document.codec, element)
        await self.document.remove(Removal(self._path, self._kind, packed))

    async def clear(self) -> None:
        """Take out all that is there now."""
        await self.document.remove(Removal(self._path, self._kind))

    async def get(self) -> set[Any]:
        """The elements; lists among them come back as tuples."""
        entries = (await self.document.read()).values
        elements: set[Any] = documents.read(
            entries, self._path, self._kind, partial(_element, self.document.codec)
        )
        return elements


class Register(Part):
    """One value, the latest. None if there is none."""

    _kind = Kind.REGISTER

    async def put(self, value: Any) -> None:
        """Replace the value."""
        await self._put(encoded(self.document.codec, value))

    async def clear(self) -> None:
        """Take the value out."""
        await self.document.remove(Removal(self._path, self._kind))


class Flag(Part):
    """True or False. One that is raised while somebody lowers it is up."""

    _kind = Kind.FLAG

    async def enable(self) -> None:
        """It is True from now on."""
        await self._put(True)

    async def disable(self) -> None:
        """It is False from now on."""
        await self.document.remove(Removal(self._path, self._kind))


class Maximum(Part):
    """The largest number that was put. None if there is none."""

    _kind = Kind.MAX

    async def put(self, number: float) -> None:
        """Another number, which counts if it is beyond all others."""
        await self._put(number)

    async def clear(self) -> None:
        """Begin anew."""
        await self.document.remove(Removal(self._path, self._kind))


class Minimum(Maximum):
    """The smallest number that was put. None if there is none."""

    _kind = Kind.MIN


class Map(Part):
    """Fields by name, each of a kind of its own; a field is there while anything is in it."""

    def counter(self, name: str) -> Counter:
        """A number that is added to."""
        return Counter(self.document, (*self._path, name))

    def set(self, name: str) -> Set:
        """Elements, each once."""
        return Set(self.document, (*self._path, name))

    def register(self, name: str) -> Register:
        """The latest value."""
        return Register(self.document, (*self._path, name))

    def flag(self, name: str) -> Flag:
        """True or False."""
        return Flag(self.document, (*self._path, name))

    def maximum(self, name: str) -> Maximum:
        """The largest number."""
        return Maximum(self.document, (*self._path, name))

    def minimum(self, name: str) -> Minimum:
        """The smallest number."""
        return Minimum(self.document, (*self._path, name))

    def map(self, name: str) -> "Map":
        """A map in the map."""
        return Map(self.document, (*self._path, name))

    async def get(self) -> dict[str, Any]:
        """All of it as plain values."""
        entries = (await self.document.read()).values
        found = plain(self.document.codec, entries, self._path)
        return found if isinstance(found, dict) else {}

    async def remove(self, name: str) -> None:
        """Take a field out, with all that is in it now. What changes meanwhile stays: of a counter
        that is counted on, all that this node's share has."""
        await self.document.remove(Removal((*self._path, name)))

    async def clear(self) -> None:
        """Take out all fields that are there now."""
        await self.document.remove(Removal(self._path))


async def as_plain(reading: Coroutine[Any, Any, Item], codec: Codec) -> Item:
    """`plain_item` of what is being read."""
    return plain_item(await reading, codec)


def plain_item(item: Item, codec: Codec) -> Item:
    """An item's document as one plain value: a number, a set, a dict …"""
    return Item([plain(codec, item.values, ())] if item.found else [], item.context)


def plain_value(codec: Codec, payloads: Iterable[bytes]) -> list[Any]:
    """The same of what the store has of an item."""
    return [plain(codec, [decode_shown(payload) for payload in payloads], ())]


def plain(codec: Codec, entries: list[Value], path: Path) -> Any:
    """What these entries say is at a path; None for nothing."""
    return documents.plain(entries, path, partial(decoded, codec), partial(_element, codec))


def _element(codec: Codec, payload: bytes) -> Any:
    """An element as it can stand in a set. Raises CannotDecode."""
    element = lists_to_tuples(decoded(codec, payload))
    try:
        hash(element)
    except TypeError as error:
        raise CannotDecode(f"it was not written as an element of a set: {error}") from None
    return element


def _no_plain_value(_: object) -> bytes:
    raise InvalidRequest(
        "its items are documents; use counter(key), set(key) or map(key), "
        "or `dynamo count` and `dynamo add`"
    )


READ_ONLY = Codec("a table of documents", _no_plain_value, decode_shown)
"""For those operations of a table that are made for plain values."""
