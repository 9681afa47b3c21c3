"""The runtime's half of a DiagnosticsResponse: process, settings, traffic and delays."""

import shutil
from hashlib import blake2b
from pathlib import Path
from typing import Any

import msgspec

from dynamo.config import digest_cluster_id
from dynamo.kernel.node_core import NodeCore
from dynamo.membership.former_members import load_former_members
from dynamo.messages.diagnostics import DiagnosticsRequest
from dynamo.model.workers import node_of
from dynamo.toolkit.health.reports import Diagnostics, HostFacts, RingSettings, UpkeepStatus
from dynamo.toolkit.process import real_time as time
from dynamo.wire.version import installed_version
from dynamo_node.network.descriptors import open_files_limit
from dynamo_node.network.loopback import is_loopback
from dynamo_node.observability.backlogs import BacklogHistory
from dynamo_node.observability.traffic import TrafficHistory
from dynamo_node.runtime.node import Node

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def _identify_machine() -> str:
    """Return a digest of the kernel's boot id; empty on other systems than Linux."""
    try:
        return blake2b(BOOT_ID.read_bytes(), digest_size=8).hexdigest()
    except OSError:
        return ""


def describe_settings(core: NodeCore) -> RingSettings:
    """Return what a node reports of its own settings."""
    own, _, workers = core.own_settings.configured
    overridden = core.own_settings.list_overridden(core.topology)
    return RingSettings(own.host, own.zone, own.weight, workers, overridden)


class DiagnosticsSource:
    """Describes a running node that admits `clients_limit` clients."""

    def __init__(
        self, node: Node, traffic: TrafficHistory, backlogs: BacklogHistory, clients_limit: int
    ) -> None:
        self._node, self._traffic, self._clients_limit = node, traffic, clients_limit
        self._backlogs = backlogs
        self._me = node.config.node(node.me)
        self._started_s = time.monotonic()
        self._release = installed_version()  # read now: an upgrade replaces it before the restart
        self._machine = _identify_machine()

    def describe(self, request: DiagnosticsRequest) -> dict[str, Any]:
        """Return the fields of a `Diagnostics`."""
        histograms = [("", self._node.metrics.replica_put_ok), *self._node.transit_times.items()]
        delays = {
            peer: tuple(histogram.cumulative())
            for peer, histogram in histograms
            if request.with_delays
        }
        traffic = self._traffic.latest(request.samples)
        vitals = self._node.read_vitals()
        report = Diagnostics(
            self._read_host(), traffic, delays, self._read_upkeep(), vitals, self._backlogs.read()
        )
        fields: dict[str, Any] = msgspec.to_builtins(report)
        return fields

    def _read_upkeep(self) -> UpkeepStatus | None:
        engine = getattr(self._node, "transactions", None)  # the node listens before it has one
        if engine is None or engine.upkeep is None:
            return None
        return msgspec.convert(engine.measure_lag()._asdict(), UpkeepStatus)

    def _read_host(self) -> HostFacts:
        node, me, storage = self._node, self._me, self._node.engine.figures()
        return HostFacts(
            wall_ms=time.time_ns() // 1_000_000,
            uptime_s=time.monotonic() - self._started_s,
            release=self._release,
            skew_limit_ms=node.config.timing.skew_ms_max,
            exchange_interval_ms=node.config.timing.exchange_interval_ms,
            open_files_limit=open_files_limit(),
            clients=sum(isinstance(source, int) for source in node.links()),
            clients_limit=self._clients_limit,
            clients_configured=me.limits.clients_max,
            durability=me.durability,
            disk_total_bytes=self._measure_disk(),
            log_bytes=storage.log_bytes,
            memtable_bytes=storage.memory_bytes,
            memtable_limit_bytes=storage.memory_bytes_max,
            hints_limit_bytes=me.limits.hints_bytes_max,
            damaged_keys=storage.damaged_keys,
            keys_repaired=node.metrics.keys_repaired + node.metrics.read_repairs,
            listens_beyond_loopback=not is_loopback(me.listens_at),
            tls_mode=node.config.security.tls.mode if node.config.security.tls else "",
            certificate_expiry_s=node.tls.credentials.expiry if node.tls else {},
            tls_reload_failed=bool(node.tls and node.tls.reload_error),
            limits=vars(node.config.limits),
            ring_settings=describe_settings(node.core),
            cluster_id_digest=digest_cluster_id(node.config.id),
            inactive_fast_paths=tuple(sorted(node.inactive_fast_paths)),
            start_settings=node.start_settings,
            former_members=self._list_former_members(),
            machine=self._machine,
            refused_peer=node.handshake.describe_refusal(time.monotonic() * 1000),
            moved_peers=node.handshake.describe_moves(time.monotonic() * 1000),
        )

    def _list_former_members(self) -> tuple[str, ...]:
        """The known peers include those that left under a release that recorded no departures."""
        node = self._node
        names = {
            *load_former_members(node.engine),
            *map(node_of, node.handshake.list_known_peers()),
        }
        return tuple(sorted(names.difference(node.core.topology.members)))

    def _measure_disk(self) -> int:
        try:
            return 0 if self._me.durability == "memory" else shutil.disk_usage(self._me.data).total
        except OSError:
            return 0
