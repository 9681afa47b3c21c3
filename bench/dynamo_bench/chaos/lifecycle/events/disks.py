"""A lost disk, and full disks."""

from functools import partial
from random import Random

from dynamo_bench.chaos.lifecycle.diagnosis import follow_remedies, require_errors
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import SAFE_N, can_lose_a_node, set_n_where
from dynamo_bench.chaos.lifecycle.events.tables import create, drop
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.waiting import Violation

FULL = {"disk_reserve_bytes": 1 << 60}
"""A node with this reserve finds any disk full."""


async def replace_disk(scenario: Scenario, rng: Random) -> str:
    """Replace the disk of the oldest member, which held the first tables, or of any other."""
    members = scenario.cluster.members
    name = rng.choice((members[0], rng.choice(members)))
    await set_n_where(scenario, lambda n: n < SAFE_N, SAFE_N)
    scenario.excuse(["strong"])  # A lost disk may invalidate the cursor of a strong table.
    await scenario.cluster.replace_disk(name)
    return name


async def fill_disks(scenario: Scenario, rng: Random) -> str:
    """With every disk full, puts are refused, and deletes, expiry and drops work."""
    cluster, dropped = scenario.cluster, rng.sample(list(scenario.tables), 2)
    doomed, expiring = dict[str, str](), dict[str, str]()

    async def prepare(table: TableLoad) -> None:
        doomed[table.name] = table.name_new_key("cold")
        await table.insist(partial(table.put, key=doomed[table.name]))
        expiring[table.name] = await table.put_expiring()

    async def make_room(table: TableLoad) -> None:
        async with table.lock:
            if not await table.put(table.clients[0], table.name_new_key("cold")):
                raise Violation(f"{table.name} accepted a new item on a full disk")
        await table.insist(partial(table.delete, key=doomed[table.name]))
        await table.insist(partial(table.read, key=doomed[table.name]))
        await table.wait_for_expiry(expiring[table.name])

    await scenario.for_each_table(prepare)
    cluster.limits = dict.fromkeys(cluster.members, FULL)
    await cluster.restart(*cluster.members)
    await scenario.for_each_table(make_room)
    remedies = await require_errors(cluster, scenario.tables)
    for name in dropped:
        await drop(scenario, name)
    await follow_remedies(cluster, remedies)
    for name in dropped:
        await create(scenario, name)
    return f"dropped {' and '.join(dropped)} meanwhile"


EVENTS = (Event("replace-disk", replace_disk, can_lose_a_node), Event("fill-disks", fill_disks))
