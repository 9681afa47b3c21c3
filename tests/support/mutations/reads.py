"""Mutations of blocking read repair that let a later read return older data."""

from dataclasses import replace
from typing import Any

from dynamo.coordination.reads.get import GetCoordinator
from dynamo.replica.replica import Replica
from dynamo.testing.runner.scenario import TABLES
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import SMALL, Mutation


def _count_stale_replicas(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    return [node for node, _ in get.read.answers]


def _count_unsynced_replicas(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    return [node for node, _ in get.read.answers if node not in behind]


def _respond_before_sync(self: Replica, key: Any, answer: Any) -> list[Any]:
    return [answer]


MUTATIONS = {
    "read returns before its repair": Mutation(
        "The second of two consecutive reads returns an older value.",
        ((GetCoordinator, "_holders", _count_stale_replicas),),
        SMALL._replace(
            nodes=5,
            keys=1,
            operations=1000,
            tracks=4,
            kinds=("delay",),
            mix=Mix(get_blocking=200),
            tables=(replace(TABLES[0], n=5, r=2, w=4),),
        ),
    ),
    "read returns an unsynced value": Mutation(
        "A power loss removes a value that was already read.",
        (
            (Replica, "once_durable", _respond_before_sync),
            (GetCoordinator, "_holders", _count_unsynced_replicas),
        ),
        SMALL._replace(
            keys=4,
            operations=1500,
            clients=30,
            tracks=10,
            gap_ms=100.0,
            kinds=("crash",) + ("slow disk",) * 6,
            mix=Mix(get_blocking=400),
            tables=(replace(TABLES[0], n=2, r=1, w=2),),
        ),
    ),
}
