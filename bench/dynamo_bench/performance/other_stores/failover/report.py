"""Tables, JSON and the Markdown section of the failover comparison."""

from collections.abc import Sequence
from statistics import median

from dynamo_bench.chaos.gray.etcd.client import DEADLINE_S
from dynamo_bench.performance.other_stores.failover.comparison import (
    EVERYDAY_PER_S,
    LEAD_S,
    PAUSE_S,
    SLOW_S,
    TAIL_S,
    WRITERS,
    CallOutcomes,
    FailoverPlan,
    FailoverResult,
    WriteOutcomes,
)
from dynamo_bench.performance.paper.document import Column, Table

FIGURES = ("acknowledged", f"over {SLOW_S:g} s", "failed", "lost", "longest pause, ms")


def combine_rounds(results: Sequence[FailoverResult]) -> list[FailoverResult]:
    """Return one result per fault and store. Pauses are medians; counts are sums, to hide none."""
    groups: dict[tuple[str, str], list[FailoverResult]] = {}
    for result in results:
        groups.setdefault((result.fault, result.store.name), []).append(result)
    return [
        rounds[0]._replace(outcomes=_combine_outcomes([each.outcomes for each in rounds]))
        for rounds in groups.values()
    ]


def _combine_outcomes(rounds: Sequence[WriteOutcomes]) -> WriteOutcomes:
    return WriteOutcomes(
        acknowledged=sum(each.acknowledged for each in rounds),
        slow=sum(each.slow for each in rounds),
        failed=sum(each.failed for each in rounds),
        lost=sum(each.lost for each in rounds),
        longest_pause_ms=round(median(each.longest_pause_ms for each in rounds)),
        everyday={
            name: CallOutcomes(
                sum(each.everyday[name].failed for each in rounds),
                round(median(each.everyday[name].longest_pause_ms for each in rounds)),
            )
            for name in rounds[0].everyday
        },
    )


def _build_slowest_table(results: Sequence[FailoverResult]) -> Table:
    rows = []
    for fault, _, outcomes in results:
        pauses = {name: each.longest_pause_ms for name, each in outcomes.everyday.items()}
        pauses["put"] = outcomes.longest_pause_ms
        slowest = max(pauses, key=pauses.__getitem__)
        failed = outcomes.failed + sum(each.failed for each in outcomes.everyday.values())
        rows.append((fault, slowest, pauses[slowest], failed))
    figures = [Column(each, ",.0f") for each in (FIGURES[-1], "failures of any call")]
    return Table(
        "dynamo-kv's slowest everyday call", [Column("fault"), Column("call"), *figures], rows
    )


def build_tables(results: Sequence[FailoverResult]) -> list[Table]:
    columns = [Column("fault"), Column("store"), *(Column(each, ",.0f") for each in FIGURES)]
    stores = {store.name: store for _, store, _ in results}
    with_calls = [each for each in results if each.outcomes.everyday]
    return [
        Table(
            "Writes while the most important server fails",
            columns,
            [[fault, store.name, *outcomes[:-1]] for fault, store, outcomes in results],
        ),
        *([_build_slowest_table(with_calls)] if with_calls else []),
        Table(
            "Failover settings",
            [*map(Column, ("store", "the fault hits", "settings"))],
            [[name, store.victim, store.settings] for name, store in stores.items()],
        ),
    ]


def build_json(results: Sequence[FailoverResult]) -> list[dict[str, object]]:
    return [
        {"fault": fault, "store": store.name, **outcomes._asdict()}
        | {"everyday": {name: each._asdict() for name, each in outcomes.everyday.items()}}
        for fault, store, outcomes in results
    ]


def describe_method(plan: FailoverPlan) -> str:
    return (
        "`dynamo-bench peers --failover` measures how writes fare when one of a store's three "
        f"servers fails. Pauses are medians, and counts are sums, of {plan.rounds} "
        f"run{'s' * (plan.rounds > 1)} of {LEAD_S + plan.fault_s + TAIL_S:g} s on "
        f"three newly started servers. In each run, {WRITERS} writers each write a new item of "
        f"{plan.value_bytes:,} bytes, wait {PAUSE_S * 1000:g} ms and repeat.\n\n"
        "Each run has one of three faults. A *kill* ends the server's process, and the server "
        f"stays down. A *freeze* suspends the process for {plan.fault_s:g} s. A *partition* drops "
        "the packets between that server and the other two for the same time, while clients can "
        "still reach all three servers.\n\n"
        f"A write counts as *failed* if it is not acknowledged within {DEADLINE_S:g} s, including "
        "retries. A write counts as *lost* if it was acknowledged but is missing at the end of "
        "the run. The *longest pause* is the longest time that any writer waited for an "
        "acknowledgement. Beside its writers, dynamo-kv also serves reads, batches, CRDT changes, "
        f"strong writes, locks and new clients, each about {EVERYDAY_PER_S} times a second."
    )
