"""Growing, shrinking, and changing N, the limits or the number of workers."""

from collections.abc import Callable
from random import Random

from dynamo_bench.chaos.lifecycle.deployment import NAMES, WORKER_PORTS
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Violation

SAFE_N = 3
"""The least N at which every kind of table outlasts the loss of a disk."""


async def grow(scenario: Scenario, rng: Random) -> str:
    """Add one node, or two at once to a single one."""
    cluster = scenario.cluster
    spare = [name for name in NAMES if name not in cluster.members]
    joining = rng.sample(spare, 2 if len(cluster.members) == 1 else 1)
    await excuse_unreplicated_watches(scenario)
    await cluster.add(*joining)
    await cluster.wait_for_system_tables()
    return f"added {' and '.join(joining)}"


async def shrink(scenario: Scenario, rng: Random) -> str:
    cluster = scenario.cluster
    leaving, size = rng.choice(cluster.members), len(cluster.members) - 1
    await set_n_where(scenario, lambda n: n > size, size)
    await excuse_unreplicated_watches(scenario)
    await cluster.remove(leaving)
    await cluster.wait_for_system_tables()
    return f"removed {leaving}"


async def change_workers(scenario: Scenario, rng: Random) -> str:
    """Restart a node with another number of workers, which it keeps for the later events."""
    cluster = scenario.cluster
    name = rng.choice(cluster.members)
    count = rng.choice([n for n in range(1, WORKER_PORTS + 1) if n != cluster.workers.get(name, 1)])
    await excuse_unreplicated_watches(scenario)
    cluster.workers[name] = count
    await cluster.restart(name)
    return f"{name} has {count}"


async def change_limits(scenario: Scenario, rng: Random) -> str:
    """Restart node by node with other size limits. The later events' new disks get them too."""
    cluster = scenario.cluster
    cluster.size_limits = {"value_bytes_max": rng.randint(2, 4) << 20, "operations_max": 128}
    for name in cluster.members:
        await cluster.restart(name)
    return str(cluster.size_limits)


async def change_n(scenario: Scenario, rng: Random) -> str:
    """Give every table another N."""
    choices = range(1, len(scenario.cluster.members) + 1)
    wanted = {
        name: rng.choice([n for n in choices if n != old])
        for name, old in (await fetch_n(scenario)).items()
    }
    for name, n in wanted.items():
        await scenario.cluster.set_n([name], n)
    if (found := await fetch_n(scenario)) != wanted:
        raise Violation(f"N was set to {wanted}, and is {found}")
    return ", ".join(f"{name} {n}" for name, n in wanted.items())


async def set_n_where(scenario: Scenario, is_wrong: Callable[[int], bool], n: int) -> None:
    """Set N of some tables, as an operator does to prepare for an event."""
    found = await fetch_n(scenario)
    await scenario.cluster.set_n([name for name in found if is_wrong(found[name])], n)


async def fetch_n(scenario: Scenario) -> dict[str, int]:
    tables = await scenario.cluster.admin.tables()
    return {name: (tables.get(name) or tables[f"tx.{name}"])["n"] for name in scenario.tables}


async def excuse_unreplicated_watches(scenario: Scenario) -> None:
    """A cursor needs an owner that stays, and a partition that moves at N=1 has none."""
    for name, n in (await fetch_n(scenario)).items():
        if n == 1 and not scenario.owners[name].is_transactional:
            scenario.excuse([name])


def can_lose_a_node(scenario: Scenario) -> bool:
    return scenario.is_upgraded and len(scenario.cluster.members) >= SAFE_N


def _has_several_nodes(scenario: Scenario) -> bool:
    return scenario.is_upgraded and len(scenario.cluster.members) > 1


EVENTS = (
    Event("grow", grow, lambda scenario: len(scenario.cluster.members) < len(NAMES)),
    Event("shrink", shrink, _has_several_nodes),
    Event("change-n", change_n, _has_several_nodes),
    Event("change-limits", change_limits),
    Event("change-workers", change_workers),
)
