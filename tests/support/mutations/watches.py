"""Mutations of change streams."""

from typing import Any

from dynamo.coordination.reads.watch import WatchCoordinator
from dynamo.testing.runner.scenario import ScenarioConfig
from mutations.mutation import Mutation

_receive_changes = WatchCoordinator._receive_changes


def _keep_first_keys_only(
    self: WatchCoordinator, source: Any, response: Any, now: Any
) -> list[Any]:
    """Advance every member's cursor, but deliver only the first responder's keys."""
    watch = self._open.get(response.id)
    return _receive_changes(
        self, source, response._replace(keys=()) if watch and watch.answers else response, now
    )


MUTATIONS = {
    "stream uses one member's changes": Mutation(
        "Writes that this member missed are never delivered.",
        ((WatchCoordinator, "_receive_changes", _keep_first_keys_only),),
        ScenarioConfig(
            nodes=5, keys=12, tracks=4, kinds=("pause", "loss", "partition", "crash"), watchers=2
        ),
        seed=1,
    ),
}
