"""`dynamo_client.documents` without await: the same names, arguments and errors."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Generic, Self, TypeVar

from dynamo_client import documents
from dynamo_client._requests.document import Together
from dynamo_client._runtime.connector import Connector, PerConnection

PartOf = TypeVar("PartOf", bound=documents.Part)


class Part(Generic[PartOf]):
    """Something in a document, or the item itself."""

    def __init__(self, database: Connector, create: Callable[[], PartOf]) -> None:
        self._database, self._wait = database, database.wait
        self._binding = PerConnection(database, lambda _: create())

    @property
    def _part(self) -> PartOf:
        return self._binding.get()

    def get(self) -> Any:
        """What it is now."""
        return self._wait(self._part.get)

    @contextmanager
    def atomic(self) -> Iterator[Self]:
        """The same part, whose changes wait until the block ends, and are one then."""
        together = Together(self._part.document)
        yield type(self)(self._database, lambda: self._part.of(together))
        self._wait(together.send)

    def __repr__(self) -> str:
        part = self._binding.peek()
        return f"{type(self).__name__}()" if part is None else repr(part)


class Counter(Part[documents.Counter]):
    """A number that is added to. Whatever is tried again is counted once."""

    def add(self, amount: int = 1) -> None:
        """Count up, or down by a negative amount."""
        self._wait(lambda: self._part.add(amount))


class Set(Part[documents.Set]):
    """Elements, each once. One that is added while somebody removes it stays."""

    def add(self, element: Any) -> None:
        """Put an element in."""
        self._wait(lambda: self._part.add(element))

    def remove(self, element: Any) -> None:
        """Take an element out, if it is there."""
        self._wait(lambda: self._part.remove(element))

    def clear(self) -> None:
        """Take out all that is there now."""
        self._wait(self._part.clear)


class Register(Part[documents.Register]):
    """One value, the latest. None if there is none."""

    def put(self, value: Any) -> None:
        """Replace the value."""
        self._wait(lambda: self._part.put(value))

    def clear(self) -> None:
        """Take the value out."""
        self._wait(self._part.clear)


class Flag(Part[documents.Flag]):
    """True or False. One that is raised while somebody lowers it is up."""

    def enable(self) -> None:
        """It is True from now on."""
        self._wait(self._part.enable)

    def disable(self) -> None:
        """It is False from now on."""
        self._wait(self._part.disable)


class Extreme(Part[documents.Maximum]):
    """The largest number that was put, or the smallest. None if there is none."""

    def put(self, number: float) -> None:
        """Another number, which counts if it is beyond all others."""
        self._wait(lambda: self._part.put(number))

    def clear(self) -> None:
        """Begin anew."""
        self._wait(self._part.clear)


class Map(Part[documents.Map]):
    """Fields by name, each of a kind of its own; a field is there while anything is in it."""

    def counter(self, name: str) -> Counter:
        """A number that is added to."""
        return Counter(self._database, lambda: self._part.counter(name))

    def set(self, name: str) -> Set:
        """Elements, each once."""
        return Set(self._database, lambda: self._part.set(name))

    def register(self, name: str) -> Register:
        """The latest value."""
        return Register(self._database, lambda: self._part.register(name))

    def flag(self, name: str) -> Flag:
        """True or False."""
        return Flag(self._database, lambda: self._part.flag(name))

    def maximum(self, name: str) -> Extreme:
        """The largest number."""
        return Extreme(self._database, lambda: self._part.maximum(name))

    def minimum(self, name: str) -> Extreme:
        """The smallest number."""
        return Extreme(self._database, lambda: self._part.minimum(name))

    def map(self, name: str) -> "Map":
        """A map in the map."""
        return Map(self._database, lambda: self._part.map(name))

    def remove(self, name: str) -> None:
        """Take a field out, with all that is in it now."""
        self._wait(lambda: self._part.remove(name))

    def clear(self) -> None:
        """Take out all fields that are there now."""
        self._wait(self._part.clear)
