"""Reads everything that a request can change from each simulated node, without a quorum."""

from typing import Any

from dynamo.model.keys import find_item, is_register_key
from dynamo.records.codec import decode_record
from dynamo.repair.backup.restore import RESTORING
from dynamo.repair.handoff.hints import is_hint_key
from dynamo.security.audit.chain import DENIALS
from dynamo.security.replication import load_policy
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.node import Process

Contents = dict[str | bytes, Any]


class Stores:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._log_levels = cluster, {}
        for machine in cluster.machines.values():
            self._keep_log_level(machine.process)

    def read(self) -> dict[str, Contents]:
        """Return the contents of each running member."""
        running = [each.process for each in self._cluster.members() if each.process]
        return {node.name: self._read_settings(node) | self._read_items(node) for node in running}

    def _keep_log_level(self, node: Process) -> None:
        """Stand in for the runtime, which has the logger."""

        def configure(request: Any) -> dict[str, Any]:
            self._log_levels[node.name] = request.level
            return {}

        node.core.diagnostics.configure_log = configure

    def _read_settings(self, node: Process) -> Contents:
        core, get_meta = node.core, node.store.engine.get_meta
        backups = core.archive.status(node.clock.instant().monotonic_ms)
        return {
            "topology": (core.topology.epoch, core.topology.change),
            "protocol": core.reconfiguration.upgrades.versions.active,
            "policy": set(load_policy(get_meta).facts.values()),
            "denials": core.audit._logs[DENIALS].head.number,
            "restore": get_meta(RESTORING),
            "archives": {
                name: each["problem"] for name, each in backups.get("archives", {}).items()
            },
            "holds writes": core.archive.deadline() is not None,
            "trials": backups.get("trials"),
            "log level": self._log_levels.get(node.name),
        }

    def _read_items(self, node: Process) -> Contents:
        """Omit ballots, dots and operation ids, which may record that an attempt was ignored."""
        items: Contents = {}
        for key, data in node.disk.durable.items():
            if isinstance(key, str) or data is None or is_hint_key(key):
                continue
            if not self._cluster.is_dropped(find_item(key)):
                items[key] = _describe_register(data) if is_register_key(key) else _describe(data)
        return items


def _describe_register(data: bytes) -> object:
    register = decode_register(Acceptor.decoded(data).value)
    return register.payload and (register.changes, register.payload, register.expires_ms)


def _describe(data: bytes) -> object:
    record = decode_record(data)
    live = [value for value in record.values if value.payload is not None]
    return {
        value.operation: (value.payload, record.expiries.get(value.operation)) for value in live
    } or None
