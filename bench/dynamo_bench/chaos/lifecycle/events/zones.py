"""From three nodes to nine, the loss of a zone, and on to six, in two commits of cluster.yml."""

from itertools import cycle
from random import Random

from dynamo.ring.placement import slots_of
from dynamo_bench.chaos.lifecycle.deployment import ALL_NAMES, Deployment
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import SAFE_N, set_n_where
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Violation

ZONES = "abc"
MOVEMENT_TOLERANCE = 1.05


async def lose_zone(scenario: Scenario, rng: Random) -> str:
    """No request may fail, and no running stream may end."""
    cluster = scenario.cluster
    await set_n_where(scenario, lambda n: n != SAFE_N, SAFE_N)
    await scenario.verify()
    errors = {name: table.counts["errors"] for name, table in scenario.tables.items()}
    joining = [name for name in ALL_NAMES if name not in cluster.members]
    cluster.zones = dict(zip([*cluster.members, *joining], cycle(ZONES)))
    await cluster.start_waiting(*joining)
    grown = await _commit(cluster)
    await scenario.verify()
    zone = rng.choice(ZONES)
    lost = [name for name in cluster.members if cluster.zones[name] == zone]
    # A counter increment that is in flight at a killed coordinator has no knowable outcome.
    async with scenario.tables["crdt"].lock:
        await cluster.destroy(*lost)
    for name, owner in scenario.owners.items():
        if not owner.is_transactional:
            scenario.excuse_paused_stream(name)
    shrunk = await _commit(cluster, *lost)
    if failures := [
        f"{failed} failed, the last with {table.last_error}"
        for name, table in scenario.tables.items()
        if (failed := table.counts["errors"] - errors[name])
    ]:
        raise Violation("; ".join(failures))
    return f"to 9 nodes: {grown}; to 6 without zone {zone}: {shrunk}"


async def _commit(cluster: Deployment, *removed: str) -> str:
    """Commit, and compare the replicas that moved with what the new shares require."""
    before = cluster.admin.ring()
    await cluster.commit_members(*removed)
    after, held = cluster.admin.ring(), slots_of(before, SAFE_N)
    share = SAFE_N * after.partitions / len(after.members)
    if any(abs(count - share) >= 1 for count in slots_of(after, SAFE_N).values()):
        raise Violation(f"the replicas are not balanced: {slots_of(after, SAFE_N)}")
    least = round(sum(max(share - held.get(name, 0), 0) for name in after.names))
    moved = len(after.gains(before, SAFE_N))
    summary = f"{moved} replicas moved, and even shares need {least}"
    if moved > MOVEMENT_TOLERANCE * least:
        raise Violation(summary)
    return summary


def _is_possible(scenario: Scenario) -> bool:
    cluster = scenario.cluster
    is_plain = not cluster.regions and {*cluster.workers.values()} <= {1}
    return scenario.is_upgraded and is_plain and len(cluster.members) == len(ZONES)


EVENTS = (Event("lose-zone", lose_zone, _is_possible),)
