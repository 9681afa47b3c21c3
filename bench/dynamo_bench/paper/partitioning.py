"""How evenly each strategy spreads load: figures 6 and 8 of the paper, by simulation.

    efficiency      mean load of the nodes / load of the one that has most
    out of balance  its load is more than 15 % off the mean

No cluster runs. Items and rings are drawn again and again, from one seed: the tables are the same
on every machine.
"""

from collections.abc import Sequence

import numpy as np

from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.paper.document import Column, Found, Table, Value
from dynamo_bench.paper.strategies import Floats, Layout, Strategy, layout

NODES, N = 30, 3
"""As in the paper."""
RINGS = 20
KEYS, SKEW = 200_000, 0.5
"""Item i is asked for 1 / i^SKEW times as often as the first: skewed, and yet many are popular."""
OFF = 0.15
PEAK_KEYS = 20_000
"""Items that are asked for in half an hour at the peak, each by one customer; at an eighth of the
load it is an eighth of them."""
LOADS = {"1/8 of the peak": 1 / 8, "1/4": 1 / 4, "1/2": 1 / 2, "the peak": 1}

SIZES: tuple[tuple[Strategy, Sequence[int]], ...] = (
    ("1", (1, 10, 100, 500)),
    ("2", (1, 10, 100, 500)),
    ("3", (120, 960, 7680)),
    ("planned", (128, 1024)),
)
IN_FIGURE_6: tuple[tuple[Strategy, int], ...] = (
    ("1", 100),
    ("2", 100),
    ("3", 960),
    ("planned", 1024),
)
NAMES: dict[Strategy, str] = {
    "1": "1: random tokens are the borders",
    "2": "2: random tokens, equal partitions",
    "3": "3: Q/S tokens, equal partitions",
    "planned": "dynamo-kv: 3 with planned owners",
}


def partitioning() -> Found:
    """Both figures."""
    random = np.random.default_rng(7)
    return Found(
        name="partitioning",
        title="Partitioning strategies",
        section="Section 6.2, figures 6 and 8",
        paper="Strategy 3 spreads load best, and its membership table is three orders of magnitude "
        "smaller than that of strategy 1. At low load, when few items are popular, 20 % of the "
        "nodes are out of balance, at high load 10 %.",
        how=f"A simulation of {NODES} nodes and N = {N}, each figure from {RINGS} rings. "
        "Efficiency is the mean load of the nodes divided by that of the busiest one, for "
        f"{KEYS:,} items with a skewed popularity. Membership is what each node must know of who "
        "owns what; strategies 1 and 2 also keep the position of each token in it. Strategy 2 does "
        "as well as strategy 1 here, other than in the paper: with so many partitions their "
        "borders cost nothing. At low load fewer items are asked for, and chance spreads them less "
        "evenly.",
        tables=[_efficiency(random), _out_of_balance(random)],
        machine=machine_facts(),
    )


def _efficiency(random: np.random.Generator) -> Table:
    rows: list[list[Value]] = []
    weights = (np.arange(1, KEYS + 1) ** -SKEW).astype(float)
    for strategy, sizes in SIZES:
        for size in sizes:
            rings = [layout(strategy, NODES, N, size, random) for _ in range(RINGS)]
            found = [efficiency(ring.load(random.random(KEYS), weights)) for ring in rings]
            parts = size * NODES if strategy in ("1", "2") else size
            known = rings[0].membership_bytes
            rows.append([NAMES[strategy], parts, known, float(np.mean(found)), min(found)])
    columns = [
        Column("strategy"),
        Column("tokens or partitions", ",.0f"),
        Column("membership, bytes", ",.0f"),
        Column("efficiency, mean", ".2f"),
        Column("of the worst ring", ".2f"),
    ]
    return Table("Load balancing efficiency (figure 8)", columns, rows)


def _out_of_balance(random: np.random.Generator) -> Table:
    rows: list[list[Value]] = []
    for strategy, size in IN_FIGURE_6:
        rings = [layout(strategy, NODES, N, size, random) for _ in range(RINGS)]
        shares = [_share(rings, round(PEAK_KEYS * load), random) for load in LOADS.values()]
        rows.append([NAMES[strategy], *shares])
    columns = [Column("strategy"), *(Column(header, ".1%") for header in LOADS)]
    return Table(
        f"Nodes whose load is more than {OFF:.0%} off the mean within half an hour (figure 6)",
        columns,
        rows,
    )


def _share(rings: Sequence[Layout], keys: int, random: np.random.Generator) -> float:
    """Customers ask once or several times, 5 times in the mean."""
    times = [random.geometric(0.2, keys).astype(float) for _ in rings]
    found = [off(r.load(random.random(keys), n)) for r, n in zip(rings, times, strict=True)]
    return float(np.mean(found))


def efficiency(load: Floats) -> float:
    """1: all nodes have the same."""
    return float(load.mean() / load.max())


def off(load: Floats) -> float:
    """The share of nodes out of balance."""
    return float(np.mean(np.abs(load / load.mean() - 1) > OFF))
