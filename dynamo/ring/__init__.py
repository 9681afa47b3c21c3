"""Key hashing, the ring and replica placement (Dynamo paper, 4.2 and 6.2, strategy 3)."""

from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.placement import Plan, plan
from dynamo.ring.ring import Member, Move, Ring

__all__ = ["Member", "Move", "Plan", "Ring", "partition_of", "plan", "token_of"]
