"""What the expiry jobs need of `dynamo.coordination`, which they may not import."""

from collections.abc import Mapping
from typing import Protocol

from dynamo.config import TableConfig
from dynamo.metrics import Metrics
from dynamo.model.causal_history import Dot
from dynamo.model.types import Actor, NodeId, PartitionId, TableId
from dynamo.records.record import RetryWindow
from dynamo.ring.joint import Rings


class DotIssuer(Protocol):
    actor: Actor

    def next_dot(self, partition: PartitionId, above: int = 0) -> Dot:
        """Issue a new dot."""

    def forgotten_up_to(self, partition: PartitionId, *, non_owner: bool = False) -> int:
        """Return the highest counter that this node may have issued and forgotten."""


class ExpiryView(Protocol):
    me: NodeId
    rings: Rings
    window: RetryWindow
    metrics: Metrics

    @property
    def tables(self) -> Mapping[TableId, TableConfig]:
        """The tables of this epoch."""

    @property
    def identity(self) -> DotIssuer:
        """This node as a writer."""
