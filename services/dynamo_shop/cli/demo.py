"""The commands that use a running shop: a walk through purchases, and what is learned from them."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Annotated

import typer

from dynamo.terminal import escape_controls
from dynamo.terminal.console import SafeConsole
from dynamo_client import connect
from dynamo_shop.cli.options import Address, PeerOptions, Seeds, beside, peers_of
from dynamo_shop.demo.output import as_json, show
from dynamo_shop.demo.story import Story
from dynamo_shop.local.plan import USUAL_DIRECTORY
from dynamo_shop.order.servicer import ORDERS
from dynamo_shop.recommendation.servicer import RELATED
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services import SHOP
from dynamo_shop.store.tables import open_tables


def demo(
    address: Address = SHOP,
    peer: PeerOptions = None,
    data: Annotated[
        Path, typer.Option(help="Of `dynamo-shop up`, to show the mail.")
    ] = USUAL_DIRECTORY,
    to_machines: Annotated[bool, typer.Option("--json", help="One JSON object.")] = False,
) -> None:
    """Buy something in a running shop, and show what every service knows of it."""
    others = {**beside(address), **peers_of(peer)}
    asyncio.run(_told(address, others, data / "mails", to_machines))


def learn(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="A CSV, also packed (.gz), with the columns InvoiceNo and StockCode. "
            "[default: the orders of this shop]",
        ),
    ] = None,
    seeds: Seeds = "127.0.0.1:7400",
) -> None:
    """Learn from baskets what is bought together; recommendations follow at once."""
    # Here, because only this command needs matrices.
    from dynamo_shop.cli.learn import Learned, baskets_in, baskets_of
    from dynamo_shop.cli.learn import learn as learn_from

    told = baskets_in(file) if file else None

    async def learned() -> Learned:
        async with connect(seeds) as database:
            tables = await open_tables(database, [RELATED, *(() if file else (ORDERS,))])
            sold = await baskets_of(tables.strong(ORDERS.name)) if told is None else told
            return await learn_from(sold, tables.table(RELATED.name))

    baskets, products = asyncio.run(learned())
    print(f"{baskets:,} baskets; {products:,} products have others that are bought with them")


async def _told(address: str, others: dict[str, str], mails: Path, to_machines: bool) -> None:
    out, scenes = SafeConsole(), {}
    async with Peers(address, others) as peers:
        async for scene in Story(peers, mails, _say).told():
            if to_machines:
                scenes[scene.name] = as_json(scene)
            else:
                show(out, scene)
    if to_machines:
        print(json.dumps(scenes, indent=2))


def _say(text: str) -> None:
    print(f"dynamo-shop: {escape_controls(text)}", file=sys.stderr, flush=True)
