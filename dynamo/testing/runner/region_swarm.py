"""Draw a cluster with regions from a seed, on top of the settings that `swarm` draws."""

from dataclasses import replace
from random import Random

from dynamo.config import TableConfig
from dynamo.testing.faults.regions import RegionFaults
from dynamo.testing.runner.scenario import TABLES, ScenarioConfig
from dynamo.testing.runner.strong_scenario import draw_collection_config, draw_strong_config
from dynamo.testing.runner.swarm import draw_config

NAMES = ("eu", "us", "ap")
OPERATIONS = 600
"""Fewer than without regions, because each takes longer and has more replicas."""
WAN_MS = (4.0, 12.0, 20.0)
"""One-way delays. They are short because simulated clients wait a third as long as real ones."""
MOVES = ("table move", "table move", "undone move")
SHAPES = ((2, 3), (2, 4), (3, 3))
"""Regions, and nodes in each."""
MAJORITIES = {2: ((2, 2), (2, 1), (3, 2)), 3: ((2, 2, 1), (1, 1, 1))}
"""The replicas of a global table, by the number of regions."""


def draw_region_config(seed: int) -> ScenarioConfig:
    """Draw local, global and single-region tables. Queries and streams need a global first one."""
    rng = Random(f"{seed} region tables")
    config = _add_regions(seed, draw_config(seed))
    tables = tuple(_draw_table(rng, table, config.regions) for table in TABLES)
    config = config._replace(operations=OPERATIONS, tables=tables, replays=False)
    return config if tables[0].is_global else config._replace(query_clients=0, watchers=0)


def draw_strong_region_config(seed: int) -> ScenarioConfig:
    """Draw a strong table across regions; odd seeds also collect its deleted items."""
    draw = draw_collection_config if seed % 2 else draw_strong_config
    config = _add_regions(seed, draw(seed))
    regions = _draw_majority(Random(f"{seed} region tables"), config.regions)
    return config._replace(tables=(replace(config.tables[0], regions=regions),))


def _add_regions(seed: int, config: ScenarioConfig) -> ScenarioConfig:
    rng = Random(f"{seed} regions")
    regions, nodes = rng.choice(SHAPES)
    kinds = [*config.kinds, *(MOVES if rng.random() < 0.5 else ())]
    return config._replace(
        regions=NAMES[:regions],
        wan_ms=rng.choice(WAN_MS),
        nodes=regions * nodes,
        spares=regions,
        deaths=min(config.deaths, 1),
        schema_changes=0,
        partitions=64,
        tracks=rng.choice((1, 2, 3)),
        gap_ms=rng.choice((60.0, 300.0, 1000.0)),
        kinds=(*kinds, *RegionFaults.KINDS),
    )


def _draw_table(rng: Random, table: TableConfig, regions: tuple[str, ...]) -> TableConfig:
    if rng.random() < 0.3:
        return replace(table, regions=_draw_majority(rng, regions), quorum="global")
    chosen = rng.sample(regions, rng.choice((1, 2, len(regions), len(regions))))
    return replace(table, regions=tuple((region, table.n) for region in chosen))


def _draw_majority(rng: Random, regions: tuple[str, ...]) -> tuple[tuple[str, int], ...]:
    counts = rng.choice(MAJORITIES[len(regions)])
    return tuple(zip(rng.sample(regions, len(regions)), counts, strict=True))
