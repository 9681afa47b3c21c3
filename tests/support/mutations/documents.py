"""Mutations of CRDT documents."""

from collections.abc import Sequence

from dynamo.coordination.writes import counters, documents
from dynamo.model.causal_history import Dot
from dynamo.records.record import Value
from dynamo.testing.runner.scenario import ScenarioConfig
from mutations.mutation import Mutation

_SMALL = ScenarioConfig(operations=100, clients=2, nodes=3, documents=8, document_operations=150)
_CRASHES = _SMALL._replace(
    tracks=4, kinds=("crash", "crash", "loss", "delay", "slow disk", "pause")
)
_CUT_OFF = _SMALL._replace(tracks=6, kinds=("partition", "one-way", "pause", "flapping", "delay"))
_DUPLICATES = _CUT_OFF._replace(duplicates=0.3)


def _fold_at_once(entries: Sequence[Value], since: Dot, *_: int) -> list[Value]:
    return [v for v in entries if v.actor == since.actor and v.counter > since.counter]


MUTATIONS = {
    "counter folded across a history gap": Mutation(
        "A restarted node folds increments that a sum it has forgotten already includes.",
        # Only an unconfirmed fold depends on this guard; the lower bound makes those frequent.
        ((documents, "_knows_since", lambda *_: 0), (counters, "PENDING_MAX", 1)),
        _CRASHES,
        seed=6,
    ),
    "increment folded before duplicates are ruled out": Mutation(
        "Two coordinators each add a hedged increment to their sum, and the total is wrong.",
        ((documents, "select_foldable", _fold_at_once),),
        _DUPLICATES,
    ),
    "set removal ignores its context": Mutation(
        "A concurrently added element is removed.",
        ((documents, "_is_covered", lambda *_: True),),
        _CUT_OFF,
        seed=1,
    ),
    "compound change shares one entry id": Mutation(
        "Replacing or removing one entry removes the others.",
        ((documents, "_part_of", lambda operation, _: operation),),
        _CUT_OFF,
    ),
}
