"""The gauges of a running node."""

import math
import shutil
from collections.abc import Callable, Iterator
from typing import get_args

import msgspec

from dynamo.config import NodeConfig
from dynamo.model.cluster_time import TimeSource
from dynamo.model.stale_reads import StaleCounts
from dynamo.toolkit.health.jobs import EXPIRY_JOBS, find_job
from dynamo.toolkit.health.reports import CopyGroup, NodeStatus
from dynamo.toolkit.process import real_time as time
from dynamo.wire.version import installed_version
from dynamo_node.observability.backlogs import read_lags_s
from dynamo_node.observability.metrics import (
    EngineState,
    LinkState,
    MemberState,
    NodeState,
    TlsState,
)
from dynamo_node.runtime.node import Node


class NodeGauges:
    """Reads a running node's gauges at scrape time."""

    def __init__(self, node: Node, me: NodeConfig) -> None:
        self._node, self._me, self._version = node, me, installed_version()
        self._started_s = time.monotonic()

    def node(self) -> NodeState:
        """Return the kernel's gauges."""
        status = self._node.kernel.status()
        regions, members = status.get("regions", {}).items(), status["members"]
        answering = {name for name, view in members.items() if view["answers"]}
        reachable = tuple(
            (region.name, len(answering.intersection(region.members)))
            for region in self._node.kernel.state.rings.ring.regions
            if self._me.name not in region.members
        )
        archives = status.get("archives", {}).values()
        typed, uptime_s = msgspec.convert(status, NodeStatus), time.monotonic() - self._started_s
        lags_s = read_lags_s(self._node, status)

        def by_table[T](measure: Callable[[CopyGroup], T]) -> tuple[tuple[str, T], ...]:
            """Measure each group once, because that visits all its partitions."""
            values = [(group.tables, measure(group)) for group in typed.copies]
            return tuple((name, value) for names, value in values for name in names)

        return NodeState(
            status["operations_in_flight"],
            status["repairs_queued"],
            status["partitions"],
            status["partitions_missing"],
            status["trees_growing"],
            status["in_sync_age_ms"] / 1000,
            status["tombstones_waiting"],
            tuple(status["background_share"].items()),
            sum(status["hints"].values()),
            status["hints_bytes"],
            max((key["share"] for key in status["hottest"]), default=0.0),
            unconfirmed_partitions=by_table(lambda group: _count_unconfirmed(typed, group)),
            compared_age_seconds=by_table(lambda group: typed.measure_uncompared_ms(group) / 1000),
            swept_age_seconds=by_table(lambda group: group.measure_unswept_s(uptime_s)),
            longest_expiry_lag_seconds=max(lags_s.get(name, 0.0) for name in EXPIRY_JOBS),
            background_lag_seconds=tuple(lags_s.items()),
            background_lag_limit_seconds=tuple((name, find_job(name).limit_s) for name in lags_s),
            staleness=self._read_staleness(),
            clock_error_seconds=typed.clock.ahead_ms / 1000,
            clock_source=tuple((each, each == typed.clock.source) for each in get_args(TimeSource)),
            ring_change_running=status["change"] is not None,
            build_info=((self._me.name, self._version, status["build"], 1),),
            region_lag_seconds=tuple(
                (name, each["lag_ms"] / 1000 if each["watermark_ms"] else math.inf)
                for name, each in regions
            ),
            region_unshipped_writes=tuple((name, each["unshipped"]) for name, each in regions),
            region_members_reachable=reachable,
            archive_lag_seconds=max((each["lag_ms"] / 1000 for each in archives), default=0.0),
            archive_kept_bytes=max((each["kept_bytes"] for each in archives), default=0),
            archive_tables_left_out=len({name for each in archives for name in each["left_out"]}),
            archive_trials_failing=sum(
                bool(each.failure) or each.is_overdue for each in typed.trials.values()
            ),
        )

    def _read_staleness(self) -> tuple[tuple[str, StaleCounts], ...]:
        """A table without samples has zeros, so that `rate` sees its first stale reads."""
        totals = self._node.kernel.state.load.staleness
        plain = [table for table in self._node.tables() if not table.is_strong]
        return tuple((table.name, totals.get(table.id, StaleCounts())) for table in plain)

    def engine(self) -> EngineState:
        """Return the storage gauges."""
        usage, driver = self._node.engine.figures(), self._node.driver
        assert driver is not None, "the servers start after the store has opened"
        return EngineState(
            usage.memory_bytes,
            usage.memory_bytes_max,
            usage.log_bytes,
            usage.log_segments,
            usage.checkpoint_running,
            self._free_bytes(),
            self._node.engine.refusal() is not None,
            usage.damaged_keys,
            driver.checkpoints,
            driver.checkpoint_ms,
        )

    def links(self) -> Iterator[LinkState]:
        """Yield the counters of each open connection."""
        for source, link in self._node.links().items():
            yield LinkState(
                source if isinstance(source, str) else "",
                link.queued_bytes,
                link.messages_in,
                link.messages_out,
                link.bytes_in,
                link.bytes_out,
            )

    def members(self) -> Iterator[MemberState]:
        """Yield this node's view of each other member."""
        for name, view in self._node.kernel.describe_members().items():
            yield MemberState(name, view["state"], view["answers"], view["clock_ahead_ms"])

    def tls(self) -> TlsState:
        """Return the certificates' gauges."""
        tls = self._node.tls
        if tls is None:
            return TlsState()
        plaintext = sum(connection.is_plaintext for connection in tls.credentials.connections)
        return TlsState(tuple(tls.credentials.expiry.items()), bool(tls.reload_error), plaintext)

    def _free_bytes(self) -> int:
        if self._me.durability == "memory":
            return 0
        return shutil.disk_usage(self._me.data).free


def _count_unconfirmed(status: NodeStatus, group: CopyGroup) -> int:
    """A co-owner that is down has alerts of its own."""
    linked = [peer for peer in group.unconfirmed if status.peers.get(peer) == "up"]
    return len({partition for peer in linked for partition in group.unconfirmed[peer]})
