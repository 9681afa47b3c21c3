"""Draw a `ScenarioConfig` from a seed (Groce et al., "Swarm Testing", 2012).

Enabling everything at once hides some bugs, such as a queue that fills only while no node crashes.
So each seed omits some faults and operations, and varies the cluster's size and settings.

Draw a new setting from its own RNG stream, so that the other settings of each seed stay the same.
"""

from dataclasses import replace
from random import Random

from dynamo.config import TableConfig, format_regions
from dynamo.limits import Limits, NodeLimits, Timing
from dynamo.storage.port import EngineOptions
from dynamo.testing.cluster.store import OPTIONS
from dynamo.testing.faults.disk import LOSES_DISKS, NEEDS_FSYNC, DiskFaults
from dynamo.testing.faults.network import NetworkFaults
from dynamo.testing.faults.scheduler import KINDS
from dynamo.testing.runner.scenario import DEFAULT, QUORUMS, TABLES, TIMING, ScenarioConfig
from dynamo.testing.workloads.ttl import TTL_SKEW_MS
from dynamo.testing.workloads.workload import DEFAULT_MIX, Mix

ALL_KINDS_SHARE = 0.25
"""Share of seeds with every kind of fault."""
KINDS_MIN = 4
CROSSED_CLIENTS = 90


def draw_config(seed: int, base: ScenarioConfig = DEFAULT) -> ScenarioConfig:
    """Draw the seed's configuration; non-default fields of `base` override it."""
    rng = Random(f"{seed} swarm")
    nodes = rng.choice((3, 3, 3, 4, 4, 6))
    interval = rng.random() < 0.1
    config = ScenarioConfig(
        operations=base.operations,
        clients=rng.choice((8, 12, 12, 20)),
        keys=rng.choice((4, 12, 20, 20)),
        nodes=nodes,
        tracks=rng.choice((3, 3, 4, 6)),
        gap_ms=rng.choice((10.0, 20.0, 60.0, 60.0)),
        early_outcomes=rng.choice((0.0, 0.05, 0.05, 0.3)),
        kinds=_draw_fault_kinds(rng, interval) + _draw_silent_disk_faults(seed),
        mix=_draw_mix(rng)._replace(
            get_blocking=Random(f"{seed} blocking repair").choice((0.0, 0.0, 20.0)),
            batch=Random(f"{seed} batches").choice((0.0, 0.0, 20.0)),
        ),
        tables=_draw_tables(rng, nodes),
        partitions=rng.choice((32, 64)),
        limits=_draw_limits(rng),
        node_limits=_draw_node_limits(rng),
        timing=_draw_timing(rng),
        options=_draw_options(rng, interval),
        query_clients=Random(f"{seed} browsers").choice((0, 0, 2, 4)),
        documents=Random(f"{seed} documents").choice((0, 0, 4)),
        watchers=Random(f"{seed} watchers").choice((0, 0, 1, 2)),
        replays=Random(f"{seed} replays").random() < 0.1,
        duplicates=Random(f"{seed} duplicates").choice((0.0, 0.0, 0.0, 0.2)),
        schema_changes=Random(f"{seed} table orders").choice((0, 0, 6, 20)),
        clone_after_ms=Random(f"{seed} clones").choice((0.0, 0.0, 0.0, 100.0, 2000.0)),
    )
    config = config._replace(deaths=_draw_deaths(seed, config.tables))
    if Random(f"{seed} tables in change").random() < 0.25:
        config = config._replace(kinds=(*config.kinds, "tables in change"))
    config = _add_ttl_clients(seed, config)
    overrides = {
        name: value for name, value in base._asdict().items() if value != getattr(DEFAULT, name)
    }
    return config._replace(**overrides)


def add_crossed_clients(config: ScenarioConfig) -> ScenarioConfig:
    """Add clients that cross all write options. They need intact disks and bounded clock skew.

    With more than two tracks of faults, too few of their requests would succeed.
    """
    kinds = tuple(kind for kind in config.kinds if kind not in (*LOSES_DISKS, "clock skew"))
    return config._replace(
        crossed_clients=CROSSED_CLIENTS,
        kinds=kinds + ("isolation",) * max(1, len(kinds) // 6),
        tracks=2,
        operations=config.operations // 2,
        deaths=0,
        wrong_clock=False,
        timing=replace(config.timing, skew_ms_max=TTL_SKEW_MS),
    )


def add_targets(config: ScenarioConfig) -> ScenarioConfig:
    """Add random lists of members, with enough spares to replace every member of a small ring."""
    kinds = config.kinds + ("target",) * len(config.kinds)
    return config._replace(kinds=kinds, spares=max(2, min(config.nodes, 8 - config.nodes)))


def describe_config(config: ScenarioConfig) -> str:
    """Summarize a configuration in one line."""
    tables = ", ".join(
        f"{t.name} {t.n}/{t.r}/{t.w} {format_regions(t.regions)}".strip() for t in config.tables
    )
    deaths = f" {config.deaths} of them die," if config.deaths else ""
    return (
        f"{config.nodes} nodes,{deaths} {config.clients} clients, "
        f"{config.query_clients} query clients, {config.crossed_clients} crossed clients, "
        f"{config.watchers} watchers, {config.schema_changes} schema changes, "
        f"{config.keys} keys, {tables}, "
        f"{config.options.durability}; {config.tracks} tracks of {', '.join(config.kinds)}"
    )


def _draw_fault_kinds(rng: Random, interval: bool) -> tuple[str, ...]:
    """Draw a subset, topped up to KINDS_MIN with faults that do not need intact disks."""
    possible = [kind for kind in KINDS if not (interval and kind in NEEDS_FSYNC)]
    if rng.random() < ALL_KINDS_SHARE:
        return tuple(possible)
    share = rng.choice((0.3, 0.5, 0.8))
    chosen = [kind for kind in possible if rng.random() < share]
    steady = [kind for kind in possible if kind not in LOSES_DISKS and kind not in chosen]
    chosen += rng.sample(steady, min(len(steady), max(0, KINDS_MIN - len(chosen))))
    return tuple(chosen)


def _draw_silent_disk_faults(seed: int) -> tuple[str, ...]:
    """Draw each for one seed in four: only one disk fails at a time, so they displace disk loss."""
    return tuple(kind for kind in DiskFaults.SILENT if Random(f"{seed} {kind}").random() < 0.25)


def _draw_mix(rng: Random) -> Mix:
    weights = [weight * rng.choice((0.0, 0.5, 1.0, 1.0, 3.0)) for weight in DEFAULT_MIX[:-2]]
    weights[0] = DEFAULT_MIX.get
    return Mix(*weights)


def _add_ttl_clients(seed: int, config: ScenarioConfig) -> ScenarioConfig:
    """Add TTL clients to one seed in four. A third of those have one very wrong clock."""
    rng = Random(f"{seed} lives")
    if rng.random() < 0.75:
        return config
    kinds = tuple(kind for kind in config.kinds if kind != "clock skew")
    timing = replace(config.timing, skew_ms_max=TTL_SKEW_MS)
    document_ttl_clients = 2 if config.documents else 0
    if Random(f"{seed} wrong clock").random() < 1 / 3:
        kinds = _keep_network_faults(seed, kinds)
        config = config._replace(wrong_clock=True, deaths=0)
    return config._replace(
        ttl_clients=rng.choice((2, 6)),
        document_ttl_clients=document_ttl_clients,
        kinds=kinds,
        timing=timing,
    )


def _keep_network_faults(seed: int, kinds: tuple[str, ...]) -> tuple[str, ...]:
    """Return the network faults among `kinds`, topped up to KINDS_MIN with other ones."""
    kept = [kind for kind in kinds if kind in NetworkFaults.KINDS]
    # An isolated node has no peers to outvote its clock.
    others = [kind for kind in NetworkFaults.KINDS if kind not in (*kept, "isolation")]
    return (*kept, *Random(f"{seed} network faults").sample(others, max(0, KINDS_MIN - len(kept))))


def _draw_tables(rng: Random, nodes: int) -> tuple[TableConfig, ...]:
    possible = [quorum for quorum in QUORUMS if quorum[0] <= nodes]
    drawn_tables = []
    for table in TABLES:
        n, r, w = rng.choice(possible)
        drawn_tables.append(replace(table, n=n, r=r, w=w))
    return tuple(drawn_tables)


def _draw_deaths(seed: int, tables: tuple[TableConfig, ...]) -> int:
    """Draw the number of permanent node failures; 0 if any table has R or W = 1.

    A dead node may then be a quorum by itself, and replacing it requires `force`.
    """
    if any(min(table.r, table.w) == 1 for table in tables):
        return 0
    return Random(f"{seed} deaths").choice((0, 1, 2))


def _draw_limits(rng: Random) -> Limits:
    return Limits(
        operations_max=rng.choice((12, 64, 64)),
        retry_window_ms=rng.choice((2_000, 10_000)),
        siblings_max=rng.choice((4, 100, 100)),
    )


def _draw_node_limits(rng: Random) -> NodeLimits:
    return NodeLimits(
        operations_in_flight_max=rng.choice((4, 4096)),
        operations_per_client_max=rng.choice((1, 4)),
        repairs_queued_max=rng.choice((3, 1000)),
        forwards_max=rng.choice((1, 1024)),
    )


def _draw_timing(rng: Random) -> Timing:
    return replace(
        TIMING,
        repair_delay_ms=rng.choice((5, 20, 100)),
        hedge_delay_ms_max=rng.choice((10, 50)),
        reconnect_delay_ms_max=rng.choice((50, 200)),
        **rng.choice(({}, {"exchange_interval_ms": 200, "tombstone_age_ms": 300})),
    )


def _draw_options(rng: Random, interval: bool) -> EngineOptions:
    return OPTIONS._replace(
        durability="interval" if interval else "fsync",
        log_bytes_max=rng.choice((24 << 10, 96 << 10, 96 << 10)),
        slice_bytes=rng.choice((1 << 10, 8 << 10)),
        group_bytes_max=rng.choice((2 << 10, 64 << 10)),
    )
