"""The `shop-year` command."""

import statistics
from pathlib import Path
from typing import Annotated, Any

import grpc.aio
import typer
import uvloop
from rich.text import Text

from dynamo.toolkit.terminal import escape_controls
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.options import Json
from dynamo_bench.harness.output import create_console
from dynamo_bench.harness.progress import progress_bar
from dynamo_bench.harness.retail.accounts import parse_orders
from dynamo_bench.harness.retail.dataset import read_rows
from dynamo_bench.shop.process import ShopProcess
from dynamo_bench.shop.year.plan import YearPlan
from dynamo_bench.shop.year.replay import YearReplayer, YearResult, find_real_product
from dynamo_protos.shop import vault_pb2, vault_pb2_grpc

CARD = "4242 4242 4242 4242"
SHOWN_MAX = 10
"""Differences that are printed; all are counted."""


def shop_year(
    file: Annotated[Path, typer.Argument(exists=True, dir_okay=False, help="Retail CSV or XLSX.")],
    address: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Shop address.")
    ] = "127.0.0.1:7900",
    vault: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="Card vault address.")
    ] = "127.0.0.1:7901",
    lines: Annotated[int | None, typer.Option(min=1, help="Read at most this many lines.")] = None,
    at_once: Annotated[int, typer.Option(min=1, max=256, help="Customers at a time.")] = 32,
    own: Annotated[bool, typer.Option("--own", help="Start a temporary shop for the run.")] = False,
    as_json: Json = False,
    in_place: Annotated[
        bool, typer.Option("--in-place", help="Use the shop even if it sells other products.")
    ] = False,
) -> None:
    """Replay real purchases and returns through the shop and verify the totals.

    Its products, orders and payments remain, so it refuses a shop with a catalog of its own.
    """
    plan = YearPlan(parse_orders(read_rows(file, lines)))
    outcome = uvloop.run(
        _run_in_temporary_shop(plan, at_once)
        if own
        else _run(plan, address, vault, at_once, in_place=in_place)
    )
    facts = as_facts(plan, outcome)
    if as_json:
        output.print_json(facts)
        for difference in outcome.differences[:SHOWN_MAX]:
            typer.echo(escape_controls(difference), err=True)
    else:
        _show(facts, outcome)
    raise typer.Exit(1 if outcome.differences else 0)


async def _run_in_temporary_shop(plan: YearPlan, at_once: int) -> YearResult:
    async with ShopProcess() as shop:
        return await _run(plan, shop.facts["shop"], shop.facts["vault"], at_once)


async def _run(
    plan: YearPlan, address: str, vault: str, at_once: int, *, in_place: bool = False
) -> YearResult:
    async with grpc.aio.insecure_channel(address) as channel:
        if not in_place and (product := await find_real_product(channel)):
            raise CannotMeasure(
                f"the shop at {address} sells {product!r}, and the replay would add products and "
                "orders and use its customers' carts; pass --own, or --in-place to do so anyway"
            )
    async with grpc.aio.insecure_channel(vault) as channel:
        stub: Any = vault_pb2_grpc.VaultServiceStub(channel)
        card = vault_pb2.TokenizeRequest(
            number=CARD, security_code="123", expiration_year=2099, expiration_month=1
        )
        token = (await stub.Tokenize(card, timeout=10)).card_token
    async with grpc.aio.insecure_channel(address) as channel:
        with progress_bar("purchases") as progress:
            total = len(plan.steps)
            report = (lambda done: progress(done / total)) if progress else (lambda done: None)
            return await YearReplayer(channel, token).replay(plan, at_once, report)


def as_facts(plan: YearPlan, outcome: YearResult) -> dict[str, Any]:
    times = sorted(outcome.checkout_ms)
    p99 = times[min(len(times) - 1, len(times) * 99 // 100)] if times else 0.0
    return {
        "lines": plan.lines,
        "left_out": dict(plan.left_out.most_common()),
        "customers": len(plan.spent),
        "products": len(plan.sold),
        "purchases": outcome.purchases,
        "returns": outcome.returns,
        "seconds": round(outcome.seconds, 1),
        "purchases_per_second": round(outcome.purchases / outcome.seconds, 1),
        "checkout_p50_ms": round(statistics.median(times), 1) if times else 0.0,
        "checkout_p99_ms": round(p99, 1),
        "differences": len(outcome.differences),
    }


def _show(facts: dict[str, Any], outcome: YearResult) -> None:
    out = create_console()
    out.print(
        f"{facts['lines']:,} lines: {facts['purchases']:,} purchases and {facts['returns']:,} "
        f"returns of {facts['customers']:,} customers, {facts['products']:,} products"
    )
    for reason, count in facts["left_out"].items():
        out.print(f"{count:>9,} {reason}")
    out.print(
        f"{facts['purchases_per_second']} purchases a second for {facts['seconds']} s; a checkout "
        f"took {facts['checkout_p50_ms']} ms (p50), {facts['checkout_p99_ms']} ms (p99)"
    )
    for difference in outcome.differences[:SHOWN_MAX]:
        out.print(difference, soft_wrap=True, markup=False)
    style = "bold red" if outcome.differences else "green"
    out.print(Text(f"{facts['differences']} differences", style), "between the file and the shop")
