"""A disk that is reverted to an image with values whose tombstones have been collected."""

import asyncio
from functools import partial
from random import Random

from dynamo.encryption.key_file import load_keyring
from dynamo.limits import Limits
from dynamo_bench.chaos.lifecycle.events.event import Event
from dynamo_bench.chaos.lifecycle.events.membership import (
    SAFE_N,
    can_lose_a_node,
    fetch_n,
    set_n_where,
)
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.scenario import Scenario
from dynamo_bench.chaos.lifecycle.stores import StoreChecker
from dynamo_bench.harness.stores import StoredKey, map_table_ids

QUICK_GC = {"tombstone_age_ms": Limits().retry_window_ms + 1000, "exchange_interval_ms": 1000}
ITEMS_PER_TABLE = 6
SESSION_S = QUICK_GC["tombstone_age_ms"] / 1000 / 2


async def revert_disk(scenario: Scenario, rng: Random) -> str:
    """Afterwards, each node's own store must have the later writes and no deleted value."""
    renewal = asyncio.create_task(_renew_sessions(scenario))
    try:
        return await _revert_after_collection(scenario, rng)
    finally:
        renewal.cancel()


async def _renew_sessions(scenario: Scenario) -> None:
    """Keep the sessions younger than the tombstone age, as that setting requires."""
    while True:
        for client in scenario.tables["siblings"].clients:
            client.reopen()
        await asyncio.sleep(SESSION_S)


async def _revert_after_collection(scenario: Scenario, rng: Random) -> str:
    cluster = scenario.cluster
    nodes = [cluster.nodes[name] for name in rng.sample(cluster.members, len(cluster.members))]
    reverted = nodes[0]
    await set_n_where(scenario, lambda n: n < SAFE_N, SAFE_N)
    n, tables = await fetch_n(scenario), await cluster.admin.tables()
    keyring = load_keyring(cluster.secrets.key_file) if cluster.secrets else None
    stores = StoreChecker(nodes, map_table_ids(tables, n), cluster.patience_s, keyring)
    scenario.excuse(["strong"])  # as after a lost disk
    cluster.timing = QUICK_GC
    await cluster.restart(*cluster.members)

    deleted = await _put_new_items(scenario)
    await stores.wait_for_copies(deleted, n)
    image = await reverted.take_image("image")
    for name, key in sorted(deleted):
        table = scenario.tables[name]
        await table.insist(partial(table.delete, key=key.decode()))
    live = await _put_new_items(scenario)
    await stores.wait_until_collected(deleted)

    async with scenario.paused():  # The load's reads would repair the stores.
        await reverted.revert(image, cluster.patience_s)
        await cluster.wait_for_nodes()
        await stores.wait_for_copies(live, n)
        await stores.wait_until_deleted(deleted)
    cluster.timing = {}
    await cluster.restart(*cluster.members)
    return reverted.name


async def _put_new_items(scenario: Scenario) -> set[StoredKey]:
    keys = set[StoredKey]()

    async def put(table: TableLoad) -> None:
        for _ in range(ITEMS_PER_TABLE):
            key = table.name_new_key("imaged")
            await table.insist(partial(table.put, key=key))
            keys.add((table.name, key.encode()))

    await scenario.for_each_table(put)
    return keys


EVENTS = (Event("revert-disk", revert_disk, can_lose_a_node),)
