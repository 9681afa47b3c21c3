"""What a caller does after each kind of refusal by a coordinator, and what that costs.

Leaving a node is always free, because a round asks each owner only once. Only a further round is
charged to the retry budget. A lost connection is left too, and awaited if it was the last one.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from dynamo.errors import Code, Failure
from dynamo.operations.overload import is_transient_overload


class Then(IntEnum):
    """What a request does if it may not leave, or has asked every owner."""

    FAIL = 1
    WAIT_FREE = 2
    """Pause, and begin another round."""
    WAIT_OR_FAIL = 3
    """The same for one retry of the budget. If that is empty, fail."""
    WAIT_FOR_BUDGET = 4
    """Back off, and begin another round once the budget has a retry."""


class Rule(NamedTuple):
    leaves: bool
    """Whether the request goes to an untried owner at once."""
    then: Then
    avoids: bool = False
    """Whether the client's next writes try the node last."""
    probes: bool = False
    """Whether the client checks if the node is cut off from the others."""


WRONG_RING: Final = Rule(leaves=True, then=Then.WAIT_FREE, probes=True)
"""The client refreshes its ring first. The rule also covers one round of missed quorums after that,
because a new owner may not yet be linked to the others."""
OVERLOADED: Final = Rule(leaves=True, then=Then.WAIT_FOR_BUDGET, avoids=True)
"""A write does not leave for an owner that has just refused one too."""
THROTTLED: Final = Rule(leaves=False, then=Then.WAIT_FOR_BUDGET)
"""A rate limit, or a replica's full memtable, which every coordinator would meet."""
NOT_SERVING: Final = Rule(leaves=True, then=Then.WAIT_OR_FAIL, avoids=True)
"""The node is starting or stopping, or its disk is full."""
CUT_OFF: Final = Rule(leaves=True, then=Then.FAIL, probes=True)
"""The node missed its quorum without an untried owner that the client can reach."""
CORRUPT: Final = Rule(leaves=True, then=Then.FAIL)
UNAVAILABLE: Final = Rule(leaves=False, then=Then.FAIL, probes=True)
"""Any other missed quorum, or a timeout."""
FINAL: Final = Rule(leaves=False, then=Then.FAIL)
"""Anything else, such as an invalid request."""

_BY_CODE: Final = {
    Code.WRONG_RING: WRONG_RING,
    Code.OVERLOADED: NOT_SERVING,
    Code.NOT_SERVING: NOT_SERVING,
    Code.CORRUPT_DATA: CORRUPT,
    Code.QUORUM_NOT_REACHED: UNAVAILABLE,
    Code.DEADLINE_EXCEEDED: UNAVAILABLE,
}


def find_rule(failure: Failure) -> Rule:
    """Return the rule for a refusal by itself. `Attempts` refines that of a missed quorum."""
    if is_transient_overload(failure):
        return OVERLOADED if failure.code == Code.OVERLOADED else THROTTLED
    return _BY_CODE.get(failure.code, FINAL)
