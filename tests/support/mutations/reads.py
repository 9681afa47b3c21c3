"""Mutations of blocking read repair that let a later read return older data."""

from typing import Any

from dynamo.coordination.reads.get import GetCoordinator
from dynamo.replica.replica import Replica
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation


def _count_stale_replicas(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    return [node for node, _ in get.read.answers]


def _count_unsynced_replicas(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    return [node for node, _ in get.read.answers if node not in behind]


def _respond_before_sync(self: Replica, key: Any, answer: Any) -> list[Any]:
    return [answer]


_ATOMIC = ScenarioConfig(
    nodes=3,
    keys=4,
    tracks=4,
    kinds=("delay", "loss", "pause", "crash", "slow disk", "one-way"),
    mix=Mix(get_blocking=80),
    spares=0,
)

MUTATIONS = {
    "read returns before its repair": Mutation(
        "The second of two consecutive reads returns an older value.",
        ((GetCoordinator, "_holders", _count_stale_replicas),),
        _ATOMIC,
        seed=9,
    ),
    "read returns an unsynced value": Mutation(
        "A power loss removes a value that was already read.",
        (
            (Replica, "once_durable", _respond_before_sync),
            (GetCoordinator, "_holders", _count_unsynced_replicas),
        ),
        _ATOMIC,
        seed=4,
    ),
}
