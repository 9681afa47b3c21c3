"""Planted bugs of batches (`planted`): what one item is told is another's."""

from typing import Any

from dynamo.coordination.batch import BatchCoordinator
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation

_settled = BatchCoordinator.complete_item


def _as_they_come(self: BatchCoordinator, answer: Any) -> list[Any]:
    """The first answer in the first place, whosever it is."""
    batch, _ = self._items[answer.id]
    self._items[answer.id] = batch, len(batch.answers) - batch.left
    return _settled(self, answer)


BUGS = {
    "a batch is answered in the order of arrival": Mutation(
        "A slow item's writer takes another item's acknowledgement for its own.",
        ((BatchCoordinator, "complete_item", _as_they_come),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
}
"""By their names."""
