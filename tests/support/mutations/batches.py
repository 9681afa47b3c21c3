"""Mutations of batch coordination."""

from typing import Any

from dynamo.coordination.reads.grouped import GroupedGets
from dynamo.coordination.writes.grouped import PendingBatch
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation

_take = PendingBatch.take


def _store_in_arrival_order(self: PendingBatch, index: int, answer: Any) -> bool:
    return _take(self, len(self.answers) - self.left, answer)


MUTATIONS = {
    "a grouped get ignores differing digests": Mutation(
        "A batch read returns the coordinator's stale record.",
        ((GroupedGets, "_find_unconfirmed", lambda self, group, message: []),),
        ScenarioConfig(mix=Mix(batch=80)),
        seed=2,
    ),
    "a batch is answered in the order of arrival": Mutation(
        "A slow item's writer takes another item's acknowledgement for its own.",
        ((PendingBatch, "take", _store_in_arrival_order),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
}
