"""Planted bugs of reads with blocking repair (`planted`): each lets a later one show less."""

from typing import Any

from dynamo.coordination.reads.get import GetCoordinator
from dynamo.replica.replica import Replica
from dynamo.testing.runner.scenario import ScenarioConfig
from dynamo.testing.workloads.workload import Mix
from mutations.mutation import Mutation


def _repaired_later(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    """Everybody counts, so that the answer goes out and the usual read repair comes after it."""
    return [node for node, _ in get.read.answers]


def _all_that_know(self: GetCoordinator, get: Any, behind: Any) -> list[Any]:
    return [node for node, _ in get.read.answers if node not in behind]


def _at_once(self: Replica, key: Any, answer: Any) -> list[Any]:
    return [answer]


_ATOMIC = ScenarioConfig(
    nodes=3,
    keys=4,
    tracks=4,
    kinds=("delay", "loss", "pause", "crash", "slow disk", "one-way"),
    mix=Mix(get_blocking=80),
    spares=0,
)

BUGS = {
    "told before it is written back": Mutation(
        "Two reads of one user, one after the other: the second shows the older value.",
        ((GetCoordinator, "_holders", _repaired_later),),
        _ATOMIC,
        seed=9,
    ),
    "shown before it is durable": Mutation(
        "All owners show a value that a power loss takes from all of them.",
        ((Replica, "once_durable", _at_once), (GetCoordinator, "_holders", _all_that_know)),
        _ATOMIC,
        seed=4,
    ),
}
"""By their names."""
