"""Mutations of batch coordination."""

from typing import Any

from dynamo.coordination.batch import BatchCoordinator
from dynamo.coordination.reads.grouped import GroupedGets
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation

_complete_item = BatchCoordinator.complete_item


def _store_in_arrival_order(self: BatchCoordinator, answer: Any) -> list[Any]:
    batch, _ = self._items[answer.id]
    self._items[answer.id] = batch, len(batch.answers) - batch.left
    return _complete_item(self, answer)


MUTATIONS = {
    "a grouped get ignores differing digests": Mutation(
        "A batch read returns the coordinator's stale record.",
        ((GroupedGets, "_find_unconfirmed", lambda self, group, message: []),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
    "a batch is answered in the order of arrival": Mutation(
        "A slow item's writer takes another item's acknowledgement for its own.",
        ((BatchCoordinator, "complete_item", _store_in_arrival_order),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
}
