"""How often a cart is found in several versions, and why (section 6.3).

    customer   read the cart ─▶ add to it ─▶ write it in the place of what was read
    robots     two of them do so at one moment with one cart: neither saw the other's

Whoever reads several versions writes one that holds all of them, so they last until the next read.
"""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack
from itertools import cycle
from pathlib import Path
from random import Random

from dynamo_bench.chaos.nodes import SLOPPY, Nodes
from dynamo_bench.harness.concurrency import for_each
from dynamo_bench.harness.machine import machine_facts
from dynamo_bench.harness.measure import Operate, closed_loop
from dynamo_bench.harness.ports import Table as Carts
from dynamo_bench.paper.clusters import started
from dynamo_bench.paper.document import Column, Found, Table, Value
from dynamo_bench.paper.plan import Plan
from dynamo_client import connect

NODES = 4
CARTS, CUSTOMERS = 1000, 32
ROBOTS_ONE_IN = 1000
"""Of so many changes one is made by robots."""
VICTIM = "n2"
SEVERAL = 4
"""So many versions and more are one column."""
CONDITIONS = {
    "customers": (False, False),
    "customers, and a node dies and returns": (True, False),
    "customers and robots": (False, True),
}
"""By name: whether a node dies, and whether there are robots."""


async def versions(plan: Plan, directory: Path) -> Found:
    """Each condition on one cluster, on carts of its own."""
    machine, found = machine_facts(), {}
    async with AsyncExitStack() as stack:
        plan.tell(f"starting {NODES} nodes")
        nodes = await started(stack, directory, NODES)
        database = await stack.enter_async_context(connect(*nodes.seeds))
        for name, (dies, robots) in CONDITIONS.items():
            plan.tell(name)
            seen = Counter[int]()
            shop = Shop(database.table(SLOPPY), name, seen, ROBOTS_ONE_IN if robots else 0)
            await for_each(range(CARTS), shop.open, in_flight=CUSTOMERS)
            workers = [shop.customer(first) for first in range(CUSTOMERS)]
            seconds = plan.seconds * plan.rounds
            async with asyncio.TaskGroup() as group:
                group.create_task(closed_loop(workers, seconds))
                if dies:
                    group.create_task(_die_and_return(nodes, seconds / 3))
            found[name] = seen
    return Found(
        name="versions",
        title="Divergent versions",
        section="Section 6.3",
        paper="In 24 hours 99.94 % of requests saw one version of a cart. The others were due to "
        "concurrent writers, mostly robots, and not to failures.",
        how=f"{NODES} nodes on this machine, N = 3, R = W = 2, sloppy quorums; {CUSTOMERS} "
        f"customers read and change {CARTS:,} carts for {plan.seconds * plan.rounds:g} s in each "
        "line, each cart one at a time. In the second line a node is killed and starts again "
        f"meanwhile; in the third one of {ROBOTS_ONE_IN:,} changes is made twice at one moment.",
        tables=[table_of(found)],
        machine=machine,
        measured={name: dict(sorted(seen.items())) for name, seen in found.items()},
    )


class Shop:
    """Carts that are changed, and how many versions of them were seen."""

    def __init__(self, carts: Carts, name: str, seen: Counter[int], robots_one_in: int) -> None:
        """`robots_one_in`: 0 for none."""
        self._carts, self._name, self._seen = carts, name, seen
        self._robots_one_in, self._random = robots_one_in, Random(name)

    async def open(self, cart: int) -> None:
        """Put something into it."""
        await self._carts.put(f"{self._name} {cart}", [cart])

    def customer(self, first: int, step: int = CUSTOMERS) -> Operate:
        """Changes every step-th cart in turn."""
        mine = cycle(range(first, CARTS, step))

        async def change() -> None:
            cart = f"{self._name} {next(mine)}"
            if self._robots_one_in and not self._random.randrange(self._robots_one_in):
                await asyncio.gather(self._change(cart), self._change(cart))
            else:
                await self._change(cart)

        return change

    async def _change(self, cart: str) -> None:
        item = await self._carts.get(cart)
        self._seen[len(item.values)] += 1
        lines = {line for version in item.values for line in version}
        added = [*sorted(lines)[:9], self._random.getrandbits(30)]
        await self._carts.put(cart, added, context=item.context)


async def _die_and_return(nodes: Nodes, after_s: float) -> None:
    victim = nodes.by_name[VICTIM]
    await asyncio.sleep(after_s)
    await victim.kill()
    await asyncio.sleep(after_s)
    await victim.start()


def table_of(found: dict[str, Counter[int]]) -> Table:
    """Shares of all carts that were read."""
    rows: list[list[Value]] = []
    for name, seen in found.items():
        total = seen.total() or 1
        few = [seen[count] / total for count in range(1, SEVERAL)]
        many = sum(times for count, times in seen.items() if count >= SEVERAL) / total
        rows.append([name, seen.total(), *few, many])
    headers = "1 version", *(f"{count}" for count in range(2, SEVERAL)), f"{SEVERAL} or more"
    columns = [Column("who writes"), Column("carts read", ",.0f")]
    columns += [Column(header, ".3%") for header in headers]
    return Table("How many versions a read found", columns, rows)
