"""Tables, JSON and the Markdown section of the failover comparison."""

from collections.abc import Mapping, Sequence
from typing import Any

from dynamo_bench.chaos.gray.etcd.client import DEADLINE_S
from dynamo_bench.performance.other_stores.failover.comparison import (
    LEAD_S,
    PAUSE_S,
    SLOW_S,
    TAIL_S,
    WRITERS,
    FailoverPlan,
    FailoverResult,
)
from dynamo_bench.performance.paper.document import Column, Table

FIGURES = ("acknowledged", f"over {SLOW_S:g} s", "failed", "lost", "longest pause, ms")


def build_tables(results: Sequence[FailoverResult]) -> list[Table]:
    columns = [Column("fault"), Column("store"), *(Column(each, ",.0f") for each in FIGURES)]
    stores = {store.name: store for _, store, _ in results}
    return [
        Table(
            "Writes while the most important server fails",
            columns,
            [[fault, store.name, *outcomes] for fault, store, outcomes in results],
        ),
        Table(
            "Failover settings",
            [*map(Column, ("store", "the fault hits", "settings"))],
            [[name, store.victim, store.settings] for name, store in stores.items()],
        ),
    ]


def build_json(results: Sequence[FailoverResult]) -> list[dict[str, object]]:
    return [
        {"fault": fault, "store": store.name, **outcomes._asdict()}
        for fault, store, outcomes in results
    ]


def describe_method(plan: FailoverPlan, machine: Mapping[str, Any]) -> str:
    return (
        f"`dynamo-bench peers --failover` on {machine['cores']} cores ({machine['processor']}). "
        f"Each row is one run of {LEAD_S + plan.fault_s + TAIL_S:g} s on three new servers. "
        f"{WRITERS} writers each put a new item of {plan.value_bytes:,} bytes, wait "
        f"{PAUSE_S * 1000:g} ms and repeat. A killed server stays down; a freeze or a partition "
        f"lasts {plan.fault_s:g} s. A partition drops the packets between that server and the "
        f"others, while clients reach all three. A write has *failed* if {DEADLINE_S:g} s of "
        "retries bring no acknowledgement, and is *lost* if it was acknowledged but is missing at "
        "the end. The *pause* is the longest that any writer waited for an acknowledgement. "
        "Elections use random delays, so it varies between runs. Load average before the run: "
        f"{machine['load_average'][0]}."
    )
