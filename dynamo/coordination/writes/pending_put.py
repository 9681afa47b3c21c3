"""What a coordinator remembers of a put, from its start until the last replica has responded."""

from collections.abc import Set as AbstractSet

from dynamo.coordination.failures import TIMED_OUT
from dynamo.coordination.writes.building.write import BuiltRecord
from dynamo.coordination.writes.fallbacks import Fallbacks
from dynamo.coordination.writes.joint_write import JointWrite
from dynamo.errors import Code, Failure
from dynamo.messages.events import Source
from dynamo.model.load import Wait
from dynamo.model.types import ItemKey, NodeId


class PendingPut:
    id: int
    """The id of the requests to the replicas. It and `built` are set once the put is admitted."""
    built: BuiltRecord
    is_owner: bool = True
    is_answered: bool = False
    differs: bool = False
    """Whether a replica had to merge the record with its own."""
    holds_more: bool = False
    """Whether a replica has a write that this node lacks. Set only for increments."""
    is_whole: bool = True
    """Whether no replica that has responded is rebuilding."""
    fallbacks: Fallbacks | None = None
    joint: JointWrite | None = None

    def __init__(
        self,
        source: Source,
        request_id: int,
        key: ItemKey,
        owners: tuple[NodeId, ...],
        needed: int,
        is_sloppy: bool,
        started_ms: float,
    ) -> None:
        self.source = source
        self.request_id = request_id
        self.key = key
        self.needed = needed
        self.is_sloppy = is_sloppy
        self.started_ms = started_ms
        self.pending = list(owners)
        self.asked = len(owners)
        self.acknowledged = 0
        self.causes: list[tuple[NodeId, str]] = []
        """The replicas that have failed, and why."""

    def count_missing(self) -> int:
        """Return at least how many more copies the write needs."""
        return self.needed - self.acknowledged if self.joint is None else self.joint.count_missing()

    def can_reach_w(self, up: AbstractSet[NodeId]) -> bool:
        """Return whether W nodes can still acknowledge the write, in whichever ring."""
        pending = self.pending
        fallbacks = self.fallbacks
        possible = len(pending) if fallbacks is None else fallbacks.possible(pending, up)
        return self.acknowledged + possible >= self.needed

    def describe_failure(self, code: Code) -> Failure:
        causes = (*self.causes, *[(node, TIMED_OUT) for node in self.pending])
        needed = self.acknowledged + self.count_missing()
        return Failure(
            code,
            needed=needed,
            got=self.acknowledged,
            asked=self.asked,
            causes=causes,
            unknown=True,
        )

    def describe_wait(self, last: NodeId | None) -> Wait:
        """`last` completed the quorum. If it is a fallback, the owners it replaced were slow."""
        nodes = [] if last is None else [last]
        if self.fallbacks is not None and last in self.fallbacks.owner_of:
            nodes = [node for node, cause in self.causes if cause == "slow"] or nodes
        return Wait("write", tuple(nodes + self.pending))
