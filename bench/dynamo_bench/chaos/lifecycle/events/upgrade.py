"""A rolling upgrade from the last release, with a rollback of one node."""

from random import Random

from dynamo_bench.chaos.lifecycle.deployment import CURRENT_RELEASE
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.scenario import Scenario


async def upgrade(scenario: Scenario, rng: Random) -> str:
    cluster = scenario.cluster
    order = rng.sample(cluster.members, len(cluster.members))
    steps = [(name, CURRENT_RELEASE) for name in order]
    steps += [(order[0], cluster.nodes[order[0]].program), (order[0], CURRENT_RELEASE)]
    for name, program in steps:
        cluster.nodes[name].program = program
        await cluster.restart(name)
        await scenario.verify()
    for node in cluster.nodes.values():
        node.program = CURRENT_RELEASE
    await cluster.operator.run("upgrade", "finalize")
    scenario.is_upgraded = True
    await cluster.wait_for_system_tables()
    return f"{', '.join(order)}; {order[0]} was rolled back once"


EVENTS = (Event("upgrade", upgrade, lambda scenario: not scenario.is_upgraded),)
