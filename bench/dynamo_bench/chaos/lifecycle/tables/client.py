"""The requests that the load sends to every kind of table. All raise DynamoError or Violation."""

from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, NamedTuple, Protocol

from dynamo_bench.chaos.lifecycle.stream_model import Delivery
from dynamo_bench.chaos.lifecycle.waiting import Violation
from dynamo_client import Database

INDEX, SHELVES = "by-shelf", ("low", "high")
PAIR_PREFIX, TWIN_SUFFIX = "pair", "~"
"""Where there are transactions, such a key is two items, which are written and read together."""

Items = list[tuple[str, str]]
"""(key, value) pairs, one for each sibling."""


class Change(NamedTuple):
    key: str
    values: Sequence[str]
    position: str | None = None
    """In a log: the log, the shard and the sequence number."""


class Connections(NamedTuple):
    """One application's connection to the nodes, and its boto3 clients for one gateway."""

    db: Database
    dynamodb: Any
    streams: Any


class Stream(Protocol):
    """A subscription to a table's changes. It raises InvalidRequest once it cannot continue."""

    async def poll(self) -> Sequence[Change]:
        """Return the next changes, or none. Cancelling it loses nothing."""

    def resume(self) -> None:
        """Discard everything but the checkpoint, as a restarted consumer does."""


class TableClient(ABC):
    """One application's access to one table. It keeps its handles until `reopen`."""

    name: ClassVar[str]
    delivery: ClassVar[Delivery] = "latest"
    keeps_siblings: ClassVar[bool] = False
    is_transactional: ClassVar[bool] = False
    unordered_s: ClassVar[float] = 0.0
    """Either of two clients' writes of an item may win if they are closer together than this."""

    def __init__(self, connections: Connections) -> None:
        self._connections, self._db = connections, connections.db

    @abstractmethod
    async def create(self) -> None: ...

    @abstractmethod
    async def drop(self) -> None: ...

    @abstractmethod
    async def read(self, key: str) -> Sequence[str]: ...

    @abstractmethod
    async def put(self, key: str, value: str, ttl_s: int | None) -> None: ...

    @abstractmethod
    async def delete(self, key: str) -> None: ...

    @abstractmethod
    async def scan(self) -> Items: ...

    @abstractmethod
    async def subscribe(self) -> Stream: ...

    async def read_index(self) -> Items:
        """Return all items through an index, or by a scan if the table can have none."""
        return await self.scan()

    def reopen(self) -> None:  # noqa: B027
        """Look the table up by name at the next request."""


def list_twins(key: str) -> list[str]:
    """Return the keys of the items that store a key of a transactional table."""
    return [key, key + TWIN_SUFFIX] if key.startswith(PAIR_PREFIX) else [key]


def choose_shelf(value: str) -> str:
    return SHELVES[sum(value.encode()) % len(SHELVES)]


def require_equal(key: str, values: Iterable[str | None]) -> list[str]:
    """Return the values of a key, given those that its items had at one moment."""
    first, *others = values
    if any(other != first for other in others):
        raise Violation(f"a transaction on {key} was applied in part: {[first, *others]}")
    return [] if first is None else [first]


def drop_twins(items: Items) -> Items:
    return [(key, value) for key, value in items if not key.endswith(TWIN_SUFFIX)]
