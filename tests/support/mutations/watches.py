"""Mutations of change streams."""

from typing import Any

from dynamo.coordination.reads import watch
from dynamo.testing.runner.scenario import ScenarioConfig
from mutations.mutation import Mutation

_merge_changes = watch._merge_changes


def _merge_first_only(answers: Any) -> Any:
    """Advance every member's cursor, but deliver only the first responder's keys."""
    return _merge_changes(list(answers)[:1])


MUTATIONS = {
    "stream uses one member's changes": Mutation(
        "Writes that this member missed are never delivered.",
        ((watch, "_merge_changes", _merge_first_only),),
        ScenarioConfig(
            nodes=5, keys=12, tracks=4, kinds=("pause", "loss", "partition", "crash"), watchers=2
        ),
        seed=1,
    ),
}
