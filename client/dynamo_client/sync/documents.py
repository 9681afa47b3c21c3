"""The blocking interface to `dynamo_client.documents`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Self

from dynamo.codecs.codec import V
from dynamo_client import documents
from dynamo_client._requests.document import ChangeBuffer, Document
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client._runtime.pickling import call_method


def _create_part[PartT](create: Callable[[], PartT], _connection: object) -> PartT:
    return create()


class Part[PartT: documents.Part]:
    """A CRDT within a document: the item itself or a field of a map."""

    def __init__(self, connector: Connector, create: Callable[[], PartT]) -> None:
        self._connector = connector
        self._binding = PerConnection(connector, partial(_create_part, create))

    @property
    def _part(self) -> PartT:
        return self._binding.resolve()[1]

    def _read(self) -> Any:
        """Return the result of `get`. It needs no coroutine, unless its first round fails."""
        connection, part = self._binding.resolve()
        if type(document := part.document) is Document:
            item = document.read_blocking()
            if item is not None:
                return part._convert(item.values)
        return connection.run(part.get())

    @contextmanager
    def atomic(self) -> Iterator[Self]:
        """Yield a copy whose changes are buffered, then applied atomically when the block ends."""
        buffer = ChangeBuffer(self._part.document)
        yield type(self)(self._connector, lambda: self._part.of(buffer))
        self._connector.call(buffer.send)

    def __repr__(self) -> str:
        part = self._binding.peek()
        return f"{type(self).__name__}()" if part is None else repr(part)

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(self) -> Any:
        """Read the current value."""
        value: Any = self._read()
        return value


class Counter(Part[documents.Counter]):
    """An integer counter. The client's retries are counted once."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def add(self, amount: int = 1) -> None:
        """Add `amount`, which may be negative.

        Raises Unavailable if it was not applied. After OutcomeUnknown, check `db.outcome` instead
        of calling `add` again.
        """
        connection, part = self._binding.resolve()
        connection.run(part.add(amount))


class Set(Part[documents.Set[V]]):
    """An observed-remove set: an add wins over a concurrent remove."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def add(self, element: V) -> None:
        """Add an element, which must be hashable and encodable by the table's codec."""
        connection, part = self._binding.resolve()
        connection.run(part.add(element))

    def remove(self, element: V) -> None:
        """Remove an element if it is present."""
        connection, part = self._binding.resolve()
        connection.run(part.remove(element))

    def clear(self) -> None:
        """Remove all current elements."""
        connection, part = self._binding.resolve()
        connection.run(part.clear())

    def get(self) -> set[V]:
        """Read the elements. Lists are returned as tuples."""
        value: set[V] = self._read()
        return value


class Register(Part[documents.Register[V]]):
    """A last-writer-wins value; None if unset."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(self) -> V | Any:
        """Read the value, or None if it is unset."""
        value: V | Any = self._read()
        return value

    def put(self, value: V) -> None:
        """Replace the value."""
        connection, part = self._binding.resolve()
        connection.run(part.put(value))

    def clear(self) -> None:
        """Unset the value."""
        connection, part = self._binding.resolve()
        connection.run(part.clear())


class Flag(Part[documents.Flag]):
    """A boolean: an enable wins over a concurrent disable."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def enable(self) -> None:
        """Set the flag to True."""
        connection, part = self._binding.resolve()
        connection.run(part.enable())

    def disable(self) -> None:
        """Set the flag to False."""
        connection, part = self._binding.resolve()
        connection.run(part.disable())


class Extreme(Part[documents.Maximum]):
    """The largest or smallest number written; None if unset."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def put(self, number: float) -> None:
        """Store a number if it is above the current maximum (for a `Minimum`: below it)."""
        connection, part = self._binding.resolve()
        connection.run(part.put(number))

    def clear(self) -> None:
        """Unset the value."""
        connection, part = self._binding.resolve()
        connection.run(part.clear())


class Map(Part[documents.Map[V]]):
    """Named CRDT fields. A field exists while it has content."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def counter(self, name: str) -> Counter:
        """Return a counter field."""
        return Counter(self._connector, partial(call_method, self, "_part.counter", name))

    def set(self, name: str) -> Set[V]:
        """Return a set field."""
        return Set(self._connector, partial(call_method, self, "_part.set", name))

    def register(self, name: str) -> Register[V]:
        """Return a last-writer-wins field."""
        return Register(self._connector, partial(call_method, self, "_part.register", name))

    def flag(self, name: str) -> Flag:
        """Return a boolean field."""
        return Flag(self._connector, partial(call_method, self, "_part.flag", name))

    def maximum(self, name: str) -> Extreme:
        """Return a field that keeps the largest number."""
        return Extreme(self._connector, partial(call_method, self, "_part.maximum", name))

    def minimum(self, name: str) -> Extreme:
        """Return a field that keeps the smallest number."""
        return Extreme(self._connector, partial(call_method, self, "_part.minimum", name))

    def map(self, name: str) -> Map[V]:
        """Return a nested map."""
        return Map(self._connector, partial(call_method, self, "_part.map", name))

    def get(self) -> dict[str, Any]:
        """Read all fields as Python values."""
        value: dict[str, Any] = self._read()
        return value

    def remove(self, name: str) -> None:
        """Remove a field and its current content.

        Changes that other writers make concurrently survive the removal. For a counter, more than
        the concurrent increment survives. If node n1 coordinates that increment, the counter
        retains all the earlier increments that n1 coordinated too.
        """
        connection, part = self._binding.resolve()
        connection.run(part.remove(name))

    def clear(self) -> None:
        """Remove all current fields."""
        connection, part = self._binding.resolve()
        connection.run(part.clear())
