"""Mutations of the collection of strong items, detected by `StrongScenario`."""

from dataclasses import replace
from typing import Any

from dynamo.messages.events import Broadcast
from dynamo.messages.strong import Tombstone
from dynamo.model.types import NodeId
from dynamo.strong.acceptor import NO_BALLOT
from dynamo.strong.chain import ChainLink
from dynamo.strong.gc import sweep
from dynamo.strong.gc.copies import RegisterCopies
from dynamo.strong.gc.floors import Floor
from dynamo.strong.gc.removal import TombstoneRemoval
from dynamo.testing.runner.scenario import TIMING, ScenarioConfig
from dynamo.testing.runner.strong_scenario import TABLES
from mutations.mutation import Mutation, Patch

_merged = Floor.merged


def _forget(**fields: Any) -> Patch:
    return Floor, "merged", lambda self, other: _merged(self, other)._replace(**fields)


_begin = TombstoneRemoval.remove


def _ask_majority(
    self: TombstoneRemoval, owners: tuple[NodeId, ...], tombstones: tuple[Tombstone, ...]
) -> Any:
    for step in _begin(self, owners[:-1], tombstones):
        yield step._replace(to=owners) if isinstance(step, Broadcast) else step


_merge_page = RegisterCopies.merge_page


def _merge_without_floors(self: RegisterCopies, *arguments: Any) -> int:
    floors = self._acceptors.floors
    before = floors._floors
    merged = _merge_page(self, *arguments)
    floors._floors = before
    return merged


_RESTING = ScenarioConfig(
    tables=TABLES,
    keys=3,
    nodes=3,
    spares=0,
    tracks=2,
    rest_ms=600.0,
    timing=replace(TIMING, exchange_interval_ms=40, tombstone_age_ms=300),
    limit_ms=40_000.0,
)
_DELAYS = _RESTING._replace(kinds=("echo",), tracks=3)

MUTATIONS: dict[str, Mutation] = {
    "deleted registers are never marked": Mutation(
        "They stay for ever.",
        ((sweep.RegisterSweep, "find_delay_ms", lambda *_: None),),
        _RESTING._replace(tracks=0, keys=1, limit_ms=15_000.0),
    ),
    "floor forgets versions": Mutation(
        "A fencing token is issued twice.", (_forget(changes=0),), _RESTING._replace(tracks=0)
    ),
    "floor forgets promises": Mutation(
        "A late accept of an old ballot succeeds.", (_forget(promised=NO_BALLOT),), _DELAYS
    ),
    "partition copy omits floors": Mutation(
        "New owners issue old versions.",
        ((RegisterCopies, "merge_page", _merge_without_floors),),
        _RESTING._replace(
            tables=(replace(TABLES[0], n=1, r=1, w=1),), spares=2, kinds=("join", "leave")
        ),
        seed=31,
    ),
    "stream starts afresh after a collection": Mutation(
        "A slow consumer misses the versions before it.",
        ((ChainLink, "may_follow_collection", False),),
        _RESTING._replace(watchers=4, tracks=0),
    ),
}

RARE = {
    "rebuild keeps collected registers": Mutation(
        "A rolled-back disk votes with a deleted value.",
        ((RegisterCopies, "complete", lambda *_: None),),
    ),
    "removal asks only a majority": Mutation(
        "The owner that missed the delete votes with the old value.",
        ((TombstoneRemoval, "remove", _ask_majority),),
    ),
}
"""Anti-entropy hides these in nearly all random runs; directed tests apply them."""
