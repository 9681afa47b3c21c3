"""What a caller does after each kind of refusal by a coordinator, and what that costs.

Leaving a node is always free, because a round asks each owner only once. Only a further round can
be charged to the retry budget. A lost connection is left too, and awaited if it was the last one.

The client's single requests, its batches and a node's own API all take their policy from here.
"""

from enum import IntEnum
from typing import Final, NamedTuple

from dynamo.errors import Code, Failure
from dynamo.ports import MEMORY_FULL
from dynamo.reasons import Reason


class Then(IntEnum):
    """What a request does if it may not leave, or has asked every owner."""

    FAIL = 1
    WAIT_FREE = 2
    """Pause, and begin another round."""
    WAIT_OR_FAIL = 3
    """The same for one retry of the budget. If that is empty, fail."""
    WAIT_FOR_BUDGET = 4
    """Back off, and begin another round once the budget has a retry."""


class Batch(IntEnum):
    """How the refused writes of a batch are sent again."""

    ALONE = 1
    """Each becomes a single put, which follows the rest of the rule."""
    TOGETHER = 2
    """They first go to another coordinator, still as a batch."""
    TOGETHER_IF_ROOM = 3
    """The same, unless every owner has just refused a write."""


class Rule(NamedTuple):
    """The policy for one kind of refusal. Two kinds may have equal fields, so compare with `is`."""

    leaves: bool
    """Whether the request goes to an untried owner at once."""
    then: Then
    batch: Batch = Batch.ALONE
    avoids: bool = False
    """Whether the client's next writes try the node last."""
    probes: bool = False
    """Whether the client checks if the node is cut off from the others."""
    leaves_non_owner: bool = False
    """Whether another member is tried, if the node is no owner and has applied nothing."""
    node_retries: bool = False
    """Whether a node's own API repeats the request. It has no other coordinator to try."""


WRONG_RING: Final = Rule(leaves=True, then=Then.WAIT_FREE, probes=True, node_retries=True)
"""The client refreshes its ring first. The rule also covers one round of missed quorums after that,
because a new owner may not yet be linked to the others."""

OVERLOADED: Final = Rule(
    leaves=True,
    then=Then.WAIT_FOR_BUDGET,
    batch=Batch.TOGETHER_IF_ROOM,
    avoids=True,
    leaves_non_owner=True,
    node_retries=True,
)
"""A write does not leave for an owner that has just refused one too."""

ITEM_BUSY: Final = Rule(leaves=False, then=Then.WAIT_FOR_BUDGET, leaves_non_owner=True)
"""An overload while the client has many writes of this strong item in flight. Another owner would
be a second proposer, and slow them all."""

REPLICA_FULL: Final = Rule(
    leaves=False, then=Then.WAIT_FOR_BUDGET, leaves_non_owner=True, node_retries=True
)
"""A replica's memtable is full, which every coordinator would meet."""

RATE_LIMITED: Final = Rule(leaves=False, then=Then.WAIT_FOR_BUDGET)
"""A gRPC caller waits by itself, or it would hold the call slots of the others."""

NOT_SERVING: Final = Rule(
    leaves=True, then=Then.WAIT_OR_FAIL, batch=Batch.TOGETHER, avoids=True, leaves_non_owner=True
)
"""The node is starting or stopping."""

DISK_FULL: Final = NOT_SERVING._replace(batch=Batch.TOGETHER_IF_ROOM)
"""Unlike an overload, a full disk does not clear by itself."""

OWNER_SILENT: Final = NOT_SERVING._replace(node_retries=True)
"""The node forwarded the request to an owner that it then lost. It will choose another one."""

CORRUPT: Final = Rule(leaves=True, then=Then.FAIL)

NO_QUORUM: Final = Rule(leaves=False, then=Then.FAIL, probes=True, leaves_non_owner=True)
"""The node missed its quorum, and neither rule below applies."""

CUT_OFF: Final = NO_QUORUM._replace(leaves=True)
"""The node missed its quorum without an owner that the client can reach, perhaps itself."""

RECONNECTING: Final = CUT_OFF._replace(then=Then.WAIT_FREE)
"""The last owner of a round had no link to one that the client can reach. That one may have just
restarted, so the request gets one more round."""

TIMED_OUT: Final = Rule(leaves=False, then=Then.FAIL, batch=Batch.TOGETHER, probes=True)

FINAL: Final = Rule(leaves=False, then=Then.FAIL)
"""Anything else, such as an invalid request."""

_BY_CODE: Final = {
    Code.WRONG_RING: WRONG_RING,
    Code.OVERLOADED: OVERLOADED,
    Code.RATE_LIMITED: RATE_LIMITED,
    Code.NOT_SERVING: NOT_SERVING,
    Code.CORRUPT_DATA: CORRUPT,
    Code.QUORUM_NOT_REACHED: NO_QUORUM,
    Code.DEADLINE_EXCEEDED: TIMED_OUT,
}


def find_rule(failure: Failure) -> Rule:
    """Return the rule for a refusal by itself. `Attempts` refines that of a missed quorum."""
    rule = _BY_CODE.get(failure.code, FINAL)
    if rule is OVERLOADED and failure.reason is Reason.DISK_FULL:
        return DISK_FULL
    if rule is NOT_SERVING and failure.reason is Reason.OWNER_SILENT:
        return OWNER_SILENT
    if rule is NO_QUORUM and any(cause == MEMORY_FULL for _, cause in failure.causes):
        return REPLICA_FULL
    return rule


def is_transient_overload(failure: Failure) -> bool:
    """Return whether the failure clears by itself once the nodes catch up."""
    return find_rule(failure).then is Then.WAIT_FOR_BUDGET
