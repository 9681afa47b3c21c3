"""What the API servers and the console may know about their node. Nothing here changes it."""

from collections.abc import Mapping, Sequence
from typing import Protocol

lazy from prometheus_client import CollectorRegistry

from dynamo.model.types import NodeId
from dynamo.records.record import RetryWindow
from dynamo.ring.joint import Rings
from dynamo_node.network.descriptors import ConnectionBudget


class StatusSource(Protocol):
    """A read-only view of a running node. Each access returns the current state."""

    @property
    def me(self) -> NodeId: ...

    @property
    def epoch(self) -> int: ...

    @property
    def protocol(self) -> int:
        """The cluster's active protocol version."""

    @property
    def rings(self) -> Rings: ...

    @property
    def voters(self) -> Sequence[NodeId]:
        """The members that decide table and member changes."""

    @property
    def addresses(self) -> Mapping[NodeId, tuple[str, int]]:
        """Each member's host and native port."""

    @property
    def retry_window(self) -> RetryWindow:
        """The window with which records are merged."""

    @property
    def budget(self) -> ConnectionBudget: ...

    def is_linked(self, member: NodeId) -> bool:
        """Return whether a link to the member is open."""

    def is_serving(self) -> bool:
        """Return whether the node accepts requests, can write, and has nothing left to rebuild."""

    def has_quorum(self) -> bool:
        """Return whether the node reaches enough members to serve any table."""

    def has_local_quorum(self) -> bool:
        """Return whether the node reaches a majority of its region; True without regions."""

    def get_rewound_ms(self, table: int) -> int:
        """Return when the cluster last returned to an earlier state; 0 if never."""

    def has_arrived(self, here: int, origin: int, wall_ms: int) -> bool:
        """Return whether the region in slot `here` has the writes of `origin` before a time."""

    def find_grpc_port(self, member: NodeId) -> int:
        """Return a member's gRPC port; 0 if it is not known."""

    def build_registry(self) -> CollectorRegistry:
        """Return a registry that reads the node's metrics at each scrape."""
