"""Draw a seed's scenario, cluster and releases, and run it."""

import traceback
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from random import Random
from typing import NamedTuple

import pytest
from simulator.older_protocols import Releases
from simulator.tiny_limits import TinyLimits, apply_tiny_limits, draw_tiny_limits

from dynamo.kernel import cold_reads
from dynamo.protocol import PROTOCOL_MAX
from dynamo.testing.cluster.store import Violation
from dynamo.testing.cluster.world import Trace
from dynamo.testing.faults.disk import DiskFaults
from dynamo.testing.runner.region_swarm import draw_region_config
from dynamo.testing.runner.scenario import Scenario, ScenarioConfig
from dynamo.testing.runner.strong_scenario import (
    StrongScenario,
    draw_collection_config,
    draw_resize_config,
    draw_strong_config,
)
from dynamo.testing.runner.swarm import (
    add_crossed_clients,
    add_targets,
    describe_config,
    draw_config,
)
from scenarios.availability_simulation import outages
from scenarios.availability_simulation import scenario as availability
from scenarios.cluster_simulation.exercised import observe_nodes
from scenarios.commerce_simulation.scenario import CommerceScenario, draw_commerce_shape
from scenarios.operator_simulation.scenario import OperatorScenario, draw_shape
from scenarios.request_simulation.scenario import Plan, RequestScenario, draw_plan
from scenarios.rewind_simulation import SHAPE, RewindScenario, draw_rewind_plan
from scenarios.split_simulation.scenario import SplitScenario, draw_split_plan

COLD_SHARE, WORKERS_SHARE, OLDER_SHARE, BURST_SHARE = 0.25, 0.15, 0.3, 0.3
CROSSED_SHARE, TARGETS_SHARE = 0.3, 0.2
NODES_WITH_WORKERS = 4
"""Larger clusters get no workers, because the work grows with the square of the machines."""
WARM_KEYS = 2
"""Runs use so few keys that the default would keep all of them warm."""


class Family(StrEnum):
    """The scenarios: model clients on plain or strong tables, production callers, or operators."""

    PLAIN = "plain"
    STRONG = "strong"
    REQUESTS = "requests"
    REWINDS = "rewinds"
    OPERATORS = "operators"
    AVAILABILITY = "availability"
    SPLITS = "splits"
    COMMERCE = "commerce"


ROTATION = (Family.PLAIN, Family.REQUESTS, Family.STRONG, Family.REQUESTS, Family.PLAIN)
"""Its length is odd, because the strong configurations vary with `seed % 4`."""
PERIOD = 15
REPLACED = {
    4: Family.AVAILABILITY,
    9: Family.OPERATORS,
    11: Family.SPLITS,
    13: Family.AVAILABILITY,
    14: Family.REWINDS,
}
"""The scenarios that take the place of those of ROTATION, by `seed % PERIOD`."""
COMMERCE_SEED = 26
"""By `seed % (2 * PERIOD)`. It takes every other seed of SPLITS."""


class Setup(NamedTuple):
    seed: int
    family: Family
    plan: Plan
    """Model clients use only its cluster."""
    releases: Releases = Releases()
    tiny_limits: TinyLimits = ()

    def describe(self) -> str:
        cluster, (protocol, old_nodes) = self.plan.cluster, self.releases
        if self.family is Family.REQUESTS:
            kinds = ", ".join(sorted({path.kind for path in self.plan.paths}))
            text = f"{cluster.nodes} nodes, {kinds}; {cluster.tracks} tracks of "
            text += ", ".join(cluster.kinds)
        elif self.family is Family.REWINDS:
            witnesses, ways = draw_rewind_plan(self.seed)
            text = f"{', '.join(each.name for each in witnesses)}; {', then '.join(ways)}"
        elif self.family is Family.COMMERCE:
            text = f"{cluster.nodes} nodes"
        elif self.family is Family.OPERATORS:
            text = f"{cluster.nodes} nodes; {', '.join(table.name for table in cluster.tables)}"
        elif self.family is Family.SPLITS:
            text = draw_split_plan(self.seed).describe()
        elif self.family is Family.AVAILABILITY and outages.is_outage_seed(self.seed):
            text = outages.draw_outage_plan(self.seed).describe()
        elif self.family is Family.AVAILABILITY:
            text = availability.draw_plan(self.seed).describe()
        else:
            text = describe_config(cluster)
        text += f"; {cluster.workers} workers" if cluster.workers > 1 else ""
        text += "; cold disks" if cluster.cold_disks else ""
        text += f"; protocol {protocol} on {', '.join(old_nodes)}" if old_nodes else ""
        text += "".join(f"; {name}={value}" for name, value in self.tiny_limits)
        return f"seed {self.seed} ({self.family}): {text}"

    @contextmanager
    def apply(self, counts: Counter[str]) -> Iterator[None]:
        """Apply the settings that a `ScenarioConfig` cannot hold."""
        with pytest.MonkeyPatch.context() as patch, self.releases.apply(counts):
            patch.setattr(cold_reads, "WARM_KEYS_MAX", WARM_KEYS)
            apply_tiny_limits(patch, self.tiny_limits)
            yield


class Result(NamedTuple):
    seed: int
    violation: str
    """Empty if the run passed."""
    counts: Counter[str]


def choose_family(seed: int, regions: bool = False) -> Family:
    if regions:
        return Family.PLAIN
    if seed % (2 * PERIOD) == COMMERCE_SEED:
        return Family.COMMERCE
    return REPLACED.get(seed % PERIOD, ROTATION[seed % len(ROTATION)])


def draw_setup(seed: int, regions: bool = False) -> Setup:
    family, rng = choose_family(seed, regions), Random(f"{seed} setup")
    if regions:
        return Setup(
            seed, family, Plan(draw_region_config(seed)), tiny_limits=draw_tiny_limits(seed)
        )
    if family is Family.REWINDS:
        return Setup(seed, family, Plan(SHAPE))
    if family is Family.OPERATORS:
        return Setup(seed, family, Plan(draw_shape(seed)))
    if family is Family.COMMERCE:
        return Setup(seed, family, Plan(draw_commerce_shape(seed)))
    if family is Family.SPLITS:
        return Setup(seed, family, Plan(draw_split_plan(seed).cluster))
    if family is Family.AVAILABILITY:
        return Setup(seed, family, Plan(availability.draw_plan(seed).cluster))
    protocol = PROTOCOL_MAX - 1 if rng.random() < OLDER_SHARE else PROTOCOL_MAX
    if family is Family.REQUESTS:
        plan = draw_plan(seed)
    else:
        plan = Plan(_draw_model_config(seed, family, rng))
    cluster = plan.cluster._replace(cold_disks=rng.random() < COLD_SHARE)
    # A wrong clock tolerates only network faults, and `DeadNodes` replaces single machines.
    allows_workers = not cluster.wrong_clock
    if rng.random() < WORKERS_SHARE and allows_workers and cluster.nodes <= NODES_WITH_WORKERS:
        kinds = (*cluster.kinds, "workers", "workers")
        cluster = cluster._replace(workers=2, spares=1, deaths=0, kinds=kinds)
    allows_targets = family is not Family.REQUESTS and protocol == PROTOCOL_MAX
    is_light = cluster.workers == 1 and not (cluster.wrong_clock or cluster.crossed_clients)
    if allows_targets and is_light and Random(f"{seed} targets").random() < TARGETS_SHARE:
        cluster = add_targets(cluster)
    names = [f"n{at + 1}" for at in range(cluster.nodes)]
    old_nodes = rng.sample(names, rng.randint(1, len(names))) if protocol < PROTOCOL_MAX else ()
    releases = Releases(protocol, tuple(sorted(old_nodes)))
    return Setup(seed, family, plan._replace(cluster=cluster), releases, draw_tiny_limits(seed))


def _draw_model_config(seed: int, family: Family, rng: Random) -> ScenarioConfig:
    if family is Family.STRONG:
        config = rng.choice((draw_strong_config, draw_collection_config, draw_resize_config))(seed)
    else:
        config = draw_config(seed)
        config = config._replace(mix=config.mix._replace(burst=30.0 * (rng.random() < BURST_SHARE)))
        if Random(f"{seed} crossed").random() < CROSSED_SHARE and not config.wrong_clock:
            config = add_crossed_clients(config)
    # These are tried more often, because their preconditions seldom hold.
    silent = tuple(kind for kind in config.kinds if kind in DiskFaults.SILENT)
    return config._replace(kinds=config.kinds + 4 * silent)


def run_setup(setup: Setup, trace: Trace | None = None) -> Result:
    """Run to completion or to the first violation."""
    counts = Counter({f"seeds: {setup.family}": 1})
    with setup.apply(counts), observe_nodes(counts, setup.family is Family.REQUESTS):
        run = _run_model if setup.family in (Family.PLAIN, Family.STRONG) else _run_requests
        violation, faults = run(setup, counts, trace)
    counts.update({f"faults: {kind}": count for kind, count in faults.items()})
    return Result(setup.seed, violation, +counts)


def _run_model(
    setup: Setup, counts: Counter[str], trace: Trace | None
) -> tuple[str, dict[str, int]]:
    scenario = Scenario if setup.family is Family.PLAIN else StrongScenario
    result = scenario(setup.seed, setup.plan.cluster, trace).run()
    counts.update({f"{setup.family} model: {name}": n for name, n in result.outcomes.items()})
    return result.violation, result.faults


def _run_requests(
    setup: Setup, counts: Counter[str], trace: Trace | None
) -> tuple[str, dict[str, int]]:
    if setup.family is Family.REWINDS:
        scenario = RewindScenario(setup.seed, draw_rewind_plan(setup.seed), trace)
    elif setup.family is Family.OPERATORS:
        scenario = OperatorScenario(setup.seed, trace)
    elif setup.family is Family.COMMERCE:
        scenario = CommerceScenario(setup.seed, trace)
    elif setup.family is Family.SPLITS:
        scenario = SplitScenario(setup.seed, trace)
    elif setup.family is Family.AVAILABILITY and outages.is_outage_seed(setup.seed):
        scenario = outages.OutageScenario(setup.seed, trace)
    elif setup.family is Family.AVAILABILITY:
        scenario = availability.AvailabilityScenario(setup.seed, trace)
    else:
        scenario = RequestScenario(setup.seed, setup.plan, setup.releases, trace)
    violation = ""
    try:
        scenario.run()
    except Violation as error:
        violation = str(error)
    except Exception:
        violation = traceback.format_exc()
    counts.update(scenario.counts)
    return violation, scenario.simulation.faults.counts
