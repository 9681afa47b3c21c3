"""Bugs that a change of several owners of a partition exposes."""

from dynamo.repair.handoff.transfers import Transfers
from dynamo.ring.joint import Rings
from mutations.mutation import SMALL, Mutation

_list_sides, _required_sources = Rings._list_sides, Transfers._required_sources


def _count_both_rings_as_one(self, partition, n, needed):
    """Correct while at most one owner changes: W + 1 of N + 1 contain W of either N."""
    sides = _list_sides(self, partition, n, needed)
    if len(sides) == 1 or len({*sides[0][0]} - {*sides[1][0]}) <= 1:
        return sides
    return ((self.owners(partition, n), needed + 1),) * 2


def _count_only_staying_sources(self, partition):
    """At N=3 and W=2, this is correct while two old owners stay."""
    staying = self._plan.new.preference_list(partition, self._plan.new.n_max)
    for sources, needed in _required_sources(self, partition):
        chosen = [node for node in sources if node in staying] or sources[:1]
        yield chosen, min(needed, len(chosen))


_TARGETS = SMALL._replace(
    spares=3, keys=300, operations=1500, kinds=("target", "partition", "crash")
)
MUTATIONS = {
    "joint quorum is one larger quorum": Mutation(
        "A write of a bulk change is on too few of the old owners, or of the new.",
        ((Rings, "_list_sides", _count_both_rings_as_one),),
        _TARGETS,
        seed=3,
    ),
    "transfers skip departing owners": Mutation(
        "New owners lack a write that their only source has missed.",
        ((Transfers, "_required_sources", _count_only_staying_sources),),
        _TARGETS,
        seed=5,
    ),
}
