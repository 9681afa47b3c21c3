"""Planted bugs of items that merge by themselves; `mutations.catalog` says what they are."""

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


def _fold_at_once(entries: Sequence[Value], since: Dot, confirmed: int) -> list[Value]:
    return [v for v in entries if v.actor == since.actor and v.counter > since.counter]


BUGS = {
    "count joined with a share that may be in another": Mutation(
        "A restarted node adds to what it remembers; the sum that it forgot holds that as well.",
        # Only an unconfirmed fold depends on this guard; the lower bound makes those frequent.
        ((documents, "_knows_since", lambda *_: 0), (counters, "PENDING_MAX", 1)),
        _CRASHES,
        seed=5,
    ),
    "increment folded before duplicates are ruled out": Mutation(
        "Two coordinators each add a hedged increment to their sum, and the total is wrong.",
        ((documents, "select_foldable", _fold_at_once),),
        _DUPLICATES,
    ),
    "removal of what its author never saw": Mutation(
        "An element that was added meanwhile goes with the others.",
        ((documents, "_is_covered", lambda *_: True),),
        _CUT_OFF,
    ),
    "entries that came together under one id": Mutation(
        "With the first of them that is replaced or removed all others go.",
        ((documents, "_part_of", lambda operation, _: operation),),
        _CUT_OFF,
    ),
}
"""By their names."""
