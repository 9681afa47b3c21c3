"""Mutations of batch coordination."""

from typing import Any

from dynamo.coordination.reads.grouped import GroupedGets
from dynamo.coordination.writes.grouped import GroupedPuts, PendingBatch
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation

_take, _replicate = PendingBatch.take, GroupedPuts._replicate


def _store_in_arrival_order(self: PendingBatch, index: int, answer: Any) -> bool:
    return _take(self, len(self.answers) - self.left, answer)


def _respond_at_once(self: GroupedPuts, group: Any, results: Any) -> None:
    _replicate(self, group, results)
    if group.batch.is_coalesced:
        for item in group.items:
            item.missing = 0
        self._respond(group, group.items, group.started_ms, results)


def _count_for_all_items(self: GroupedPuts, group: Any, results: Any) -> None:
    _replicate(self, group, results)
    for share in group.pending.values():
        share += [item for item in group.items if item not in share]


MUTATIONS = {
    "a peer's acknowledgement counts for a whole batch": Mutation(
        "An item is acknowledged before W of its own owners have it.",
        ((GroupedPuts, "_replicate", _count_for_all_items),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
    "coalesced puts are acknowledged before they are stored": Mutation(
        "A read misses an acknowledged write.",
        ((GroupedPuts, "_replicate", _respond_at_once),),
        ScenarioConfig(mix=Mix(burst=60)),
    ),
    "a grouped get ignores differing digests": Mutation(
        "A batch read returns the coordinator's stale record.",
        ((GroupedGets, "_find_unconfirmed", lambda self, group, message: []),),
        ScenarioConfig(mix=Mix(batch=80)),
        seed=3,
    ),
    "a batch is answered in the order of arrival": Mutation(
        "A slow item's writer takes another item's acknowledgement for its own.",
        ((PendingBatch, "take", _store_in_arrival_order),),
        ScenarioConfig(mix=Mix(batch=80)),
    ),
}
