"""What `dynamo.kernel.due_work` needs of the job that handles one stage of the due index."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NamedTuple, TypeAlias

from dynamo.component import Decision
from dynamo.limits import Timing
from dynamo.model.types import ItemKey, NodeId, PartitionId, TableId

Rows: TypeAlias = list[tuple[ItemKey, bytes]]

INTERVAL_MS_MAX = 60_000
"""Raising it lets a long `exchange_interval_ms` keep expired values on disk for longer."""


def choose_interval_ms(timing: Timing) -> int:
    """Return the unit of the jobs' retries, and of the time that owners leave to each other."""
    return min(timing.exchange_interval_ms, INTERVAL_MS_MAX)


class Place(NamedTuple):
    """The items of one queue. They have the same owners."""

    partition: PartitionId
    table: TableId


class Progress(NamedTuple):
    """The result of a batch. The items that it does not list are done."""

    effects: Sequence[Decision]
    started: Sequence[ItemKey] = ()
    """They are checked again after an exchange interval, in case a message was lost."""
    blocked: Sequence[ItemKey] = ()
    """They go behind the other due items."""


class DueJob(ABC):
    @abstractmethod
    def find_cutoff_ms(self) -> int:
        """Return the time up to which entries are due; 0 or less while the clock is unchecked."""

    @abstractmethod
    def find_delay_ms(self, place: Place, up: set[NodeId], now_ms: float) -> int | None:
        """Return how long this node leaves due items to other owners, or None if it cannot work."""

    @abstractmethod
    def process(self, place: Place, rows: Rows, up: set[NodeId], now_ms: float) -> Progress:
        """Work on items that are due."""

    def adjust_time_ms(self, place: Place, data: bytes, time_ms: int) -> int:
        """Return an item's exact time, of which the index knows a lower bound."""
        return time_ms

    def count_in_flight(self, now_ms: float) -> int:
        """Return the number of started items that wait for other nodes."""
        return 0
