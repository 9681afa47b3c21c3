"""The blocking interface to `dynamo_client.streams.group`."""

from types import TracebackType
from typing import Any

from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.streams import group


def unwrap_leases(leases: object) -> Any:
    """Return a blocking table's asyncio table. The group itself refuses what is no strong table."""
    return getattr(leases, "_table", leases)


class Group[T]:
    """A member of a consumer group. Use `with`, then `for`, in one thread at a time."""

    def __init__(self, database: LoopThread, consumer: group.Group[T]) -> None:
        self._database, self._consumer = database, consumer

    @property
    def slices(self) -> tuple[int, ...]:
        """The slices assigned to this consumer, which may be none."""
        return self._consumer.slices

    @property
    def left(self) -> int:
        """The lag, in writes, of the slice that is furthest behind."""
        return self._consumer.left

    def __enter__(self) -> Group[T]:
        self._database.wait(self._consumer.__aenter__)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._database.wait(lambda: self._consumer.__aexit__(kind, error, trace))

    def __iter__(self) -> Group[T]:
        return self

    def __next__(self) -> T:
        return self._database.wait(self._consumer.__anext__)

    def poll(self, timeout_ms: float) -> T | None:
        """Like iteration, but return None if no change arrives within `timeout_ms`."""
        return self._database.wait(lambda: self._consumer.poll(timeout_ms))
