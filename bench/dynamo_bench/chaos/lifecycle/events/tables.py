"""Dropping and re-creating tables, and expiry."""

from random import Random

from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.load import HOT_KEYS, TableLoad
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.tables.client import TableClient
from dynamo_bench.chaos.lifecycle.waiting import Problem, eventually
from dynamo_client import TableNotReady, Unavailable, UnknownTable


async def recreate(scenario: Scenario, rng: Random) -> str:
    names = rng.sample(list(scenario.tables), 3)
    for name in names:
        await drop(scenario, name)
    for name in names:
        await create(scenario, name)
    return ", ".join(names)


async def expire(scenario: Scenario, rng: Random) -> str:
    async def expire_item(table: TableLoad) -> None:
        await table.wait_for_expiry(await table.put_expiring())

    await scenario.for_each_table(expire_item)
    return "an item of each table"


async def drop(scenario: Scenario, name: str) -> None:
    """Drop a table under load, and wait until reads are refused."""
    table = scenario.tables[name]

    async def find_answer(client: TableClient) -> Problem:
        is_refused = await table.read(client, HOT_KEYS[0])
        return None if is_refused else f"{name} is still readable after its drop"

    scenario.excuse([name], UnknownTable, TableNotReady)
    table.may_reopen = True
    await scenario.owners[name].drop()
    await table.insist(find_answer)


async def create(scenario: Scenario, name: str) -> None:
    """Create a table. After a restart of all nodes, its owner may first have to reconnect."""
    table = scenario.tables[name]

    async def attempt() -> Problem:
        try:
            await scenario.owners[name].create()
        except Unavailable as error:
            return f"{name} cannot be created: {error}"
        return None

    async with table.lock:
        await eventually(attempt, scenario.cluster.patience_s)
        table.model.clear()
    await table.fill()


EVENTS = (Event("recreate", recreate), Event("expire", expire, lambda scenario: True))
