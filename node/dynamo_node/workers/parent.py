"""What a further worker receives from the first one, and what it reports back."""

from collections.abc import Sequence
from typing import NamedTuple

from dynamo.errors import Failure
from dynamo.membership.topology import Topology
from dynamo.model.workers import index_of
from dynamo.security.rate_limits import Bucket, charge
from dynamo.toolkit.process.workers.control import Channel
from dynamo.toolkit.process.workers.exposition import add_worker_label
from dynamo.toolkit.process.workers.pool import METRICS, STATE
from dynamo.toolkit.process.workers.shared_buckets import SharedBuckets
from dynamo.toolkit.process.workers.watchdog import Watchdog
from dynamo_node.observability.logs import LogFormat, LogLevel
from dynamo_node.runtime.assembly import Origin
from dynamo_node.runtime.node import Node
lazy from dynamo_node.observability.scrape import render_metrics


class WorkerSettings(NamedTuple):
    config: str
    """The text of a cluster.yml, with the command's options applied."""
    topology: bytes
    """An epoch in which the worker is a member."""
    log_format: LogFormat
    log_level: LogLevel
    buckets_fd: int


class WorkerState(NamedTuple):
    is_serving: bool
    has_handed_over: bool
    """Whether it knows that it has left the ring, and has no hint to deliver."""
    used_bytes: int


class Parent:
    """A further worker's view of the first."""

    def __init__(self, channel: Channel, settings: WorkerSettings, watchdog: Watchdog) -> None:
        self._channel, self._settings, self.watchdog = channel, settings, watchdog
        self._buckets = SharedBuckets(settings.buckets_fd)

    async def find_origin(self, is_fresh: bool) -> Origin:
        """Return the first topology of a worker that has none stored."""
        return Origin(Topology.decoded(self._settings.topology))

    async def report(self, node: Node) -> None:
        """Answer the first worker's questions until cancelled."""
        share_rate_limits(node, self._buckets)
        registry, index = node.status.build_registry(), index_of(node.me)

        async def scrape() -> bytes:
            return add_worker_label(await render_metrics(registry), index)

        await self._channel.answer({STATE: lambda: read_state(node), METRICS: scrape})


def read_state(node: Node) -> WorkerState:
    """Return the state of the worker in this process."""
    has_left = node.me not in node.core.topology.members
    has_handed_over = has_left and not node.core.reconfiguration.hints()
    used_bytes = node.engine.disk_status().get("used_bytes", 0)
    return WorkerState(node.status.is_serving(), has_handed_over, used_bytes)


def share_rate_limits(node: Node, buckets: SharedBuckets) -> None:
    """Count this worker's requests together with those of the node's other workers."""

    def charge_shared(costs: Sequence[tuple[Bucket, int]], now_ms: float) -> Failure | None:
        with buckets.hold([bucket for bucket, _ in costs]):
            return charge(costs, now_ms)

    node.guard.charge = charge_shared
