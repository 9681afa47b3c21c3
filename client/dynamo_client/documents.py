"""CRDT counters, sets and maps, for tables with the conflict rule `crdt`.

    page = db.table("document").map("front page")
    await page.counter("visits").add(1)
    await page.set("tags").add("news")
    await page.get()                                  {"visits": 1, "tags": {"news"}}

The client sends operations, not resulting states, so concurrent changes merge without siblings.
Only removals read first: they remove exactly what that read observed.
"""

from collections.abc import AsyncIterator, Coroutine, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Generic, Self

from dynamo.codecs.codec import V
from dynamo.crdt import documents
from dynamo.crdt.entries import Entry, Kind, Path, Removal
from dynamo.errors import InvalidRequest
from dynamo.records.codec import decode_document_value
from dynamo.records.record import Value
from dynamo_client._requests.document import ChangeBuffer, DocumentAccess
from dynamo_client.codecs import Codec, decode_value, encode_value, lists_to_tuples
from dynamo_client.errors import CannotDecode, CannotEncode
from dynamo_client.item import Item, copy_partial


class Part:
    """A CRDT within a document: the item itself or a field of a map."""

    _kind: Kind

    def __init__(self, document: DocumentAccess, path: Path = ()) -> None:
        self.document, self._path = document, path

    async def get(self) -> Any:
        """Read the current value."""
        return self._convert((await self.document.read()).values)

    @asynccontextmanager
    async def atomic(self) -> AsyncIterator[Self]:
        """Yield a copy whose changes are buffered, then applied atomically when the block ends.

        Nothing is sent if the block raises. All reads and removals in the block use the item's
        state at the block's first read. A removal therefore does not remove what another writer
        adds after that read. If the write fails, the error is raised when the block ends.
        """
        buffer = ChangeBuffer(self.document)
        yield self.of(buffer)
        await buffer.send()

    def of(self, document: DocumentAccess) -> Self:
        """Return the same CRDT, accessed through `document`."""
        return type(self)(document, self._path)

    def _convert(self, entries: list[Value]) -> Any:
        decode = partial(decode_value, self.document.codec)
        return documents.read(entries, self._path, self._kind, decode)

    async def _put(self, content: Any) -> None:
        await self.document.add(Entry(self._path, self._kind, content))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({'.'.join(self._path)})"


class Counter(Part):
    """An integer counter. The client's retries are counted once."""

    _kind = Kind.COUNTER

    async def add(self, amount: int = 1) -> None:
        """Add `amount`, which may be negative.

        Raises Unavailable if it was not applied. After OutcomeUnknown, check `db.outcome` instead
        of calling `add` again.
        """
        await self._put(amount)


class Set(Part, Generic[V]):
    """An observed-remove set: an add wins over a concurrent remove."""

    _kind = Kind.SET

    async def add(self, element: V) -> None:
        """Add an element, which must be hashable and encodable by the table's codec."""
        payload = encode_value(self.document.codec, element)
        try:
            hash(element)
            _decode_element(
                self.document.codec, payload
            )  # one unreadable element breaks the whole set
        except (TypeError, CannotDecode) as error:
            raise CannotEncode(f"a set element must be hashable and decodable: {error}") from None
        await self._put(payload)

    async def remove(self, element: V) -> None:
        """Remove an element if it is present."""
        packed = encode_value(self.document.codec, element)
        await self.document.remove(Removal(self._path, self._kind, packed))

    async def clear(self) -> None:
        """Remove all current elements."""
        await self.document.remove(Removal(self._path, self._kind))

    async def get(self) -> set[V]:
        """Read the elements. Lists are returned as tuples."""
        return self._convert((await self.document.read()).values)

    def _convert(self, entries: list[Value]) -> set[V]:
        elements: set[V] = documents.read(
            entries, self._path, self._kind, partial(_decode_element, self.document.codec)
        )
        return elements


class Register(Part, Generic[V]):
    """A last-writer-wins value; None if unset."""

    _kind = Kind.REGISTER

    async def get(self) -> V | Any:
        """Read the value, or None if it is unset."""
        return await super().get()

    async def put(self, value: V) -> None:
        """Replace the value."""
        await self._put(encode_value(self.document.codec, value))

    async def clear(self) -> None:
        """Unset the value."""
        await self.document.remove(Removal(self._path, self._kind))


class Flag(Part):
    """A boolean: an enable wins over a concurrent disable."""

    _kind = Kind.FLAG

    async def enable(self) -> None:
        """Set the flag to True."""
        await self._put(True)

    async def disable(self) -> None:
        """Set the flag to False."""
        await self.document.remove(Removal(self._path, self._kind))


class Maximum(Part):
    """The largest number written; None if unset."""

    _kind = Kind.MAX

    async def put(self, number: float) -> None:
        """Store a number if it is above the current maximum (for a `Minimum`: below it)."""
        await self._put(number)

    async def clear(self) -> None:
        """Unset the value."""
        await self.document.remove(Removal(self._path, self._kind))


class Minimum(Maximum):
    """The smallest number written; None if unset."""

    _kind = Kind.MIN


class Map(Part, Generic[V]):
    """Named CRDT fields. A field exists while it has content."""

    def counter(self, name: str) -> Counter:
        """Return a counter field."""
        return Counter(self.document, (*self._path, name))

    def set(self, name: str) -> Set[V]:
        """Return a set field."""
        return Set(self.document, (*self._path, name))

    def register(self, name: str) -> Register[V]:
        """Return a last-writer-wins field."""
        return Register(self.document, (*self._path, name))

    def flag(self, name: str) -> Flag:
        """Return a boolean field."""
        return Flag(self.document, (*self._path, name))

    def maximum(self, name: str) -> Maximum:
        """Return a field that keeps the largest number."""
        return Maximum(self.document, (*self._path, name))

    def minimum(self, name: str) -> Minimum:
        """Return a field that keeps the smallest number."""
        return Minimum(self.document, (*self._path, name))

    def map(self, name: str) -> Map[V]:
        """Return a nested map."""
        return Map(self.document, (*self._path, name))

    async def get(self) -> dict[str, Any]:
        """Read all fields as Python values."""
        return self._convert((await self.document.read()).values)

    def _convert(self, entries: list[Value]) -> dict[str, Any]:
        found = plain(self.document.codec, entries, self._path)
        return found if isinstance(found, dict) else {}

    async def remove(self, name: str) -> None:
        """Remove a field and its current content.

        Changes that other writers make concurrently survive the removal. For a counter, more than
        the concurrent increment survives. If node n1 coordinates that increment, the counter
        retains all the earlier increments that n1 coordinated too.
        """
        await self.document.remove(Removal((*self._path, name)))

    async def clear(self) -> None:
        """Remove all current fields."""
        await self.document.remove(Removal(self._path))


async def as_plain(reading: Coroutine[Any, Any, Item], codec: Codec) -> Item:
    """Await a read and apply `plain_item`."""
    return plain_item(await reading, codec)


def plain_item(item: Item, codec: Codec) -> Item:
    """Convert an item's CRDT entries to one Python value, such as a number, set or dict."""
    values = [plain(codec, item.values, ())] if item.found else []
    return copy_partial(item, Item(values, item.context, item._expiry_ms))


def plain_value(codec: Codec, payloads: Iterable[bytes]) -> list[Any]:
    """Like `plain_item`, for encoded entries."""
    return [plain(codec, [decode_document_value(payload) for payload in payloads], ())]


def plain(codec: Codec, entries: list[Value], path: Path) -> Any:
    """Return the Python value at a path, or None."""
    return documents.read_as_python(
        entries, path, partial(decode_value, codec), partial(_decode_element, codec)
    )


def _decode_element(codec: Codec, payload: bytes) -> Any:
    """Decode a set element to a hashable value. Raises CannotDecode."""
    element = lists_to_tuples(decode_value(codec, payload))
    try:
        hash(element)
    except TypeError as error:
        raise CannotDecode(f"a stored set element is not hashable: {error}") from None
    return element


def _reject_plain_value(_: object) -> bytes:
    raise InvalidRequest(
        "use counter(key), set(key) or map(key), or `dynamo count` and `dynamo add`"
    )


READ_ONLY = Codec("a CRDT table", _reject_plain_value, decode_document_value)
"""Lets `get` read a CRDT table and makes `put` fail with advice."""
