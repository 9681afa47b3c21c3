"""Planted bugs of change streams (`planted`): each leaves a follower without some write."""

from typing import Any

from dynamo.coordination.reads.watch import WatchCoordinator
from dynamo.testing.runner.scenario import ScenarioConfig
from mutations.mutation import Mutation

_told = WatchCoordinator._receive_changes


def _first_for_all(self: WatchCoordinator, source: Any, told: Any, now: Any) -> list[Any]:
    """The numbers of all, and the items of the one that answers first."""
    watch = self._open.get(told.id)
    return _told(self, source, told._replace(keys=()) if watch and watch.answers else told, now)


BUGS = {
    "one member's changes for those of all": Mutation(
        "What that one has missed is passed over at those that have it.",
        ((WatchCoordinator, "_receive_changes", _first_for_all),),
        ScenarioConfig(
            nodes=5, keys=12, tracks=4, kinds=("pause", "loss", "partition", "crash"), watchers=2
        ),
    ),
}
"""By their names."""
