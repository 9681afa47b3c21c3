"""The `StatusSource` of a node in this process."""

from collections.abc import Mapping, Sequence

lazy from prometheus_client import CollectorRegistry

from dynamo.coordination.region_health import has_local_quorum
from dynamo.model.types import NodeId
from dynamo.model.workers import node_of
from dynamo.records.record import RetryWindow
from dynamo.ring.joint import Rings
from dynamo_node.network.descriptors import ConnectionBudget, open_files_limit, plan_connections
from dynamo_node.observability.gauges import NodeGauges
from dynamo_node.observability.health import QuorumCheck
from dynamo_node.observability.metrics import MetricSources, NodeCollector, build_registry
from dynamo_node.runtime.node import Node


class LocalStatus:
    def __init__(self, node: Node, budget: ConnectionBudget) -> None:
        self._node, self._quorum = node, QuorumCheck(node)
        self.me, self.budget = node.me, budget
        self._collector = self._build_collector()

    @property
    def epoch(self) -> int:
        return self._node.core.epoch

    @property
    def rings(self) -> Rings:
        return self._node.kernel.state.rings

    @property
    def voters(self) -> Sequence[NodeId]:
        return [voter.node for voter in self._node.core.topology.voters]

    @property
    def addresses(self) -> Mapping[NodeId, tuple[str, int]]:
        return self._node.core.members()

    @property
    def protocol(self) -> int:
        return self._node.kernel.state.protocol

    @property
    def retry_window(self) -> RetryWindow:
        return self._node.kernel.state.window

    def is_linked(self, member: NodeId) -> bool:
        return self._node.is_linked(member)

    def is_serving(self) -> bool:
        return self._node.is_serving() and self._node.read_vitals().can_write

    def has_quorum(self) -> bool:
        return self._quorum.has_quorum()

    def has_local_quorum(self) -> bool:
        return has_local_quorum(self._node.kernel.state)

    def get_rewound_ms(self, table: int) -> int:
        return self._node.kernel.state.rewinds.find_time_ms(table)

    def has_arrived(self, here: int, origin: int, wall_ms: int) -> bool:
        state = self._node.kernel.state
        is_mine = state.region is not None and state.region.slot == here
        return is_mine and state.watermarks.of(origin) >= wall_ms

    def find_grpc_port(self, member: NodeId) -> int:
        configured = (
            each.grpc_port for each in self._node.config.nodes if each.name == node_of(member)
        )
        return self._node.grpc_ports.get(member) or next(configured, 0)

    def build_registry(self) -> CollectorRegistry:
        return build_registry(self._collector)

    def _build_collector(self) -> NodeCollector:
        node = self._node
        gauges = NodeGauges(node, node.config.node(node.me))
        sources = MetricSources(
            gauges.node,
            gauges.engine,
            gauges.links,
            gauges.members,
            lambda: node.transit_times,
            gauges.tls,
            lambda: node.transactions.measure_lag(),
            node.read_vitals,
        )
        return NodeCollector(node.metrics, sources)


def budget_of(node: Node) -> ConnectionBudget:
    """Return the budget of a node in this process. Raises CannotStart if the limit is too low."""
    clients_max = node.config.node(node.me).limits.clients_max
    return plan_connections(open_files_limit(), len(node.core.topology.members), clients_max)
