"""Simulated nodes report the settings from their start, as real ones do.

The operator never updates a node's file. The file on a node's first disk names its host.
"""

import msgspec

from dynamo.membership.reconfiguration.candidates import describe_node
from dynamo.model.workers import node_of
from dynamo.testing.cluster import node
from dynamo.testing.cluster.cluster import Cluster
from dynamo.toolkit.health.reports import Diagnostics, HostFacts
from dynamo_node.observability.diagnostics import describe_settings


def report_start_settings(cluster: Cluster, patch) -> None:
    first_disks = {}

    def start(core) -> None:
        name = core.own_settings.configured.node.name
        settings = describe_node(cluster.config.node(name))
        incarnation = core._identity.incarnation
        host = node_of(name) if first_disks.setdefault(name, incarnation) == incarnation else ""
        settings = settings._replace(node=settings.node._replace(host=host), workers=0)
        core.own_settings.configure(settings)
        core.diagnostics.describe = lambda _: _describe(core)

    def stub_and_start(core) -> None:
        stub_runtime(core)
        start(core)

    for machine in cluster.machines.values():
        if machine.process is not None:
            start(machine.process.core)
    stub_runtime = node.stub_runtime
    patch.setattr(node, "stub_runtime", stub_and_start)


def _describe(core) -> dict:
    host = HostFacts(hints_limit_bytes=1 << 30, ring_settings=describe_settings(core))
    return msgspec.to_builtins(Diagnostics(host))
