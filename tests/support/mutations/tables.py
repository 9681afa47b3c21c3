"""Mutations of quorum transitions."""

from dataclasses import replace
from typing import Any

from dynamo.config import TableConfig
from dynamo.model.schema import Schema
from dynamo.repair.anti_entropy.service import AntiEntropy
from dynamo.testing.runner.scenario import TABLES, TIMING, ScenarioConfig
from mutations.mutation import Mutation


def _skip_transition(self: Schema, region: str = "") -> tuple[TableConfig, ...]:
    return self.tables


def _in_sync(self: AntiEntropy, *since: Any) -> bool:
    return True


_ALTERED = ScenarioConfig(
    nodes=5,
    keys=24,
    tracks=4,
    kinds=("loss", "one-way", "partition", "delay"),
    spares=0,
    schema_changes=40,
)

MUTATIONS = {
    "new quorums apply immediately": Mutation(
        "N is raised, and reads ask owners that have nothing yet.",
        ((Schema, "effective_tables", _skip_transition),),
        _ALTERED,
        seed=11,
    ),
    "quorum transition ends before replicas converge": Mutation(
        "R is lowered, and reads ask the one owner that a write did not reach.",
        ((AntiEntropy, "in_sync_since", _in_sync),),
        _ALTERED._replace(
            keys=200,
            operations=4000,
            tracks=1,
            kinds=("partition", "crash"),
            gap_ms=300.0,
            tables=TABLES[:1],
            timing=replace(TIMING, exchange_interval_ms=5000),
            schema_changes=60,
        ),
        seed=8,
    ),
}
