"""Bugs that only the liveness check notices, by the fault, change and seed that show each."""

from dynamo.membership.join_check import JoinCheck
from dynamo.membership.join_pause import JoinPause
from dynamo.membership.reconfiguration.newcomers import Newcomers
from dynamo.ring.joint import Rings
from dynamo.strong.ballot_round import VoterSet
from dynamo.transactions.engine.registers import ItemBackoff
from dynamo_client._requests.unrepeatable import UnrepeatableCall
from dynamo_client.transactions import remote_commit
from mutations.mutation import Mutation


def _confirm_without_voting(check, *arguments, count=JoinCheck._count):
    """The join itself needs the confirmation in order to finish."""
    effects = count(check, *arguments)
    check.is_confirmed = False
    return effects


MUTATIONS = {
    ("hung_disk", "", 0, "strong writes wait for every owner"): Mutation(
        "A round needs all owners instead of a majority.",
        ((VoterSet, "is_quorum", lambda self, nodes: all(each in nodes for each in self.nodes)),),
    ),
    ("freeze", "join", 2, "a joining node never votes"): Mutation(
        "The new owners have no majority without the frozen one.",
        ((JoinCheck, "_count", _confirm_without_voting),),
    ),
    ("freeze", "join", 14, "requests do not wait for a joining node"): Mutation(
        "It counts as a second node that is down.",
        ((JoinPause, "advance", lambda *_: []), (JoinPause, "deadline", lambda _: None)),
    ),
    ("crash", "absent replacement", 0, "joint quorums add one"): Mutation(
        "A dead node and its absent replacement count as two failures.",
        ((Rings, "_list_sides", lambda self, at, n, needed: ((self.owners(at, n), needed + 1),)),),
    ),
    ("crash", "absent join", 0, "a newcomer counts before it answers"): Mutation(
        "The new owners have no quorum without the faulty one.",
        ((Newcomers, "plan", lambda *_: None),),
    ),
    ("freeze", "", 0, "increments are sent without a probe"): Mutation(
        "They enter a frozen node, and cannot be repeated.",
        ((UnrepeatableCall, "_dispatch", UnrepeatableCall._send),),
    ),
    ("freeze", "", 0, "writes through the service are not repeated"): Mutation(
        "One that is inside the node when it freezes ends unknown.",
        ((remote_commit, "ItemBackoff", lambda store, _: ItemBackoff(store, 0.0)),),
    ),
}
