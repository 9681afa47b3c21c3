"""Consistent hashing and replica placement (Dynamo paper, 4.2 and 6.2, strategy 3).

hashing     maps a key to one of the equal partitions
ring        stores each partition's preference list
placement   plans those lists, spread over zones and hosts; the other planners support it
joint       gives a partition's owners while the ring changes
quorums     decides which replicas make a quorum
"""

from typing import TYPE_CHECKING

from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.ring import Member, Move, Ring

if TYPE_CHECKING:
    from dynamo.ring.placement import Plan, plan
else:

    def __getattr__(name: str) -> object:
        """Import the planner on first use: clients do not need it."""
        if name not in ("Plan", "plan"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from dynamo.ring import placement

        return getattr(placement, name)


__all__ = ["Member", "Move", "Plan", "Ring", "partition_of", "plan", "token_of"]
