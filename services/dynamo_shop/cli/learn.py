"""The `learn` and `forecast` commands. They import their numeric libraries when they run."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated

import typer
from rich import box
from rich.table import Table

from dynamo.toolkit.terminal.console import SafeConsole
from dynamo_protos.shop import replenishment_pb2_grpc
from dynamo_protos.shop.recommendation_pb2 import ModelVersion
from dynamo_protos.shop.replenishment_pb2 import Forecast, Forecasts
from dynamo_shop.cli.options import DEFAULT_SEEDS, Address, Encoding, Seeds, derive_peer_addresses
from dynamo_shop.domain.purchases import DAY_MS, Purchase
from dynamo_shop.runtime.peers import Peers, call_with_retries
from dynamo_shop.runtime.service import wall_ms
from dynamo_shop.security.credentials import connect_store
from dynamo_shop.services.catalog.servicer import PRODUCTS
from dynamo_shop.services.clickstream.servicer import HISTORIES
from dynamo_shop.services.order.records import ORDERS
from dynamo_shop.services.recommendation import models
from dynamo_shop.services.registry import SHOP
from dynamo_shop.services.replenishment.logic import FORECASTS_MAX
from dynamo_shop.services.search.signals import SIGNALS, WEIGHTS_KEY
from dynamo_shop.services.user.accounts import ACCOUNTS
from dynamo_shop.store.tables import Tables, open_tables
from dynamo_shop.tools.batch import sources
from dynamo_shop.tools.batch.invoices import DATE, QUANTITY, read_invoices, to_unix_ms
from dynamo_shop.tools.batch.ranking import SEARCHES_MIN, learn_weights
from dynamo_shop.util.concurrency import split_batches
from dynamo_shop.util.deadline import Deadline

TIMEOUT_MS = 30_000


def learn(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="A CSV file, optionally gzipped, with the columns InvoiceNo and StockCode, and "
            "optionally InvoiceDate and CustomerID. [default: the orders of this shop]",
        ),
    ] = None,
    until: Annotated[
        datetime | None,
        typer.Option(formats=["%Y-%m-%d"], help="Use only data from before this day (UTC)."),
    ] = None,
    evaluate: Annotated[
        bool,
        typer.Option(
            "--evaluate",
            help="Store nothing; print each method's hit rate on the invoices of FILE from "
            "--until, or on the last fifth.",
        ),
    ] = False,
    encoding: Encoding = "utf-8",
    seeds: Seeds = DEFAULT_SEEDS,
) -> None:
    """Train recommendations on orders or a CSV file, and the search ranking on clicks."""
    until_ms = to_unix_ms(until) if until else 0
    if until and until_ms <= 0:
        raise typer.BadParameter(f"--until {until:%Y-%m-%d} must be after 1970-01-01")
    if evaluate:
        _print_hit_rates(_require_file(file, "--evaluate"), encoding, until_ms)
        return
    purchases = read_invoices(file, [DATE] if until else [], encoding).purchases if file else None

    async def run() -> tuple[ModelVersion, str]:
        async with connect_store(seeds) as database:
            specs = [*models.TABLES, ORDERS, PRODUCTS, ACCOUNTS, HISTORIES, SIGNALS]
            tables = await open_tables(database, specs)
            stored = await store_model(tables, purchases, until_ms)
            outcome = await store_ranking_weights(tables, until_ms)
        await asyncio.sleep(models.REFRESH_S)  # until every process serves it
        return stored, outcome

    model, outcome = asyncio.run(run())
    print(f"{model.baskets:,} baskets; {model.products:,} products have recommendations")
    typer.echo(f"search ranking: {outcome}", err=True)


async def store_model(
    tables: Tables, purchases: list[Purchase] | None = None, until_ms: int = 0
) -> ModelVersion:
    """Train on the purchases, or else on the shop's orders, and activate the model."""
    from dynamo_shop.services.recommendation.learning import train

    purchases = await sources.read_purchases(tables) if purchases is None else purchases
    purchases = sources.anonymize(purchases, await sources.read_opted_out(tables))
    texts = await sources.read_product_texts(tables)
    model = await asyncio.to_thread(train, purchases, texts, until_ms)
    return await models.ModelStore(tables).publish(model, wall_ms())


async def store_ranking_weights(tables: Tables, until_ms: int = 0) -> str:
    """Train the search ranking on recorded clicks, or restore the defaults; return the outcome."""
    searches = await sources.read_searches(tables, await sources.read_opted_out(tables), until_ms)
    learned = await asyncio.to_thread(learn_weights, searches)
    weights = learned.weights._asdict() if learned else {}
    table = tables.table(SIGNALS.name)
    await table.update(WEIGHTS_KEY, lambda _: weights, timeout_ms=TIMEOUT_MS)
    found = f"{len(searches):,} searches with a click"
    if len(searches) < SEARCHES_MIN:
        return f"default weights; {found}, and training needs {SEARCHES_MIN}"
    if learned is None:
        return f"default weights; {found} gave no better ones"
    listed = ", ".join(f"{name} {weight:.2f}" for name, weight in weights.items())
    losses = f"{learned.loss:.3f}, against {learned.default_loss:.3f} with the defaults"
    return f"{listed}; {found}; held-out log loss {losses}"


def forecast(
    file: Annotated[
        Path | None,
        typer.Argument(
            metavar="FILE",
            help="A CSV file, optionally gzipped, with the columns InvoiceNo, StockCode, "
            "InvoiceDate and Quantity. [default: the orders of this shop]",
        ),
    ] = None,
    products: Annotated[
        int | None,
        typer.Option(min=1, help="Only this many best sellers. [default: all; 200 in a backtest]"),
    ] = None,
    backtest: Annotated[
        bool,
        typer.Option(
            "--backtest",
            help="Store nothing; print each method's errors, fill rate and stock on the last "
            "12 weeks of FILE.",
        ),
    ] = False,
    encoding: Encoding = "utf-8",
    address: Address = SHOP,
    seeds: Seeds = DEFAULT_SEEDS,
) -> None:
    """Forecast demand from full days of sales, and set reorder points."""
    if backtest:
        _print_backtest(_require_file(file, "--backtest"), encoding, products or 200)
        return
    from dynamo_shop.services.replenishment.forecasting import (
        HISTORY_DAYS,
        build_forecast,
        count_daily_units,
    )

    peers = Peers(address, derive_peer_addresses(address))
    if file:
        purchases = read_invoices(file, [DATE, QUANTITY], encoding).purchases
        end_ms = max((each.at_ms for each in purchases), default=0)
    else:
        purchases, end_ms = asyncio.run(_read_purchases(seeds)), wall_ms()
    series = count_daily_units(purchases, end_ms // DAY_MS, HISTORY_DAYS)
    ids = sorted(series, key=lambda id: -series[id].sum())[:products]
    stored = asyncio.run(_store_forecasts(peers, ids, lambda id: build_forecast(id, series[id])))
    print(f"{len(ids):,} products forecast; {stored:,} are stocked and have a new reorder point")


async def _read_purchases(seeds: str) -> list[Purchase]:
    async with connect_store(seeds) as database:
        return await sources.read_purchases(await open_tables(database, [ORDERS]))


async def _store_forecasts(peers: Peers, ids: list[str], build: Callable[[str], Forecast]) -> int:
    stored = 0
    async with peers:
        stub = peers.stub("replenishment", replenishment_pb2_grpc.ReplenishmentServiceStub)
        for part in split_batches(ids, FORECASTS_MAX):
            batch = Forecasts(forecasts=map(build, part))
            response = await call_with_retries(stub.PutForecasts, batch, Deadline(TIMEOUT_MS))
            stored += len(response.forecasts)
    return stored


def _require_file(file: Path | None, option: str) -> Path:
    if file is None:
        raise typer.BadParameter(f"{option} needs a FILE of invoices")
    return file


def _print_hit_rates(file: Path, encoding: str, until_ms: int) -> None:
    from dynamo_shop.tools.batch.hit_rates import measure_hit_rates

    rates = measure_hit_rates(read_invoices(file, [DATE], encoding), until_ms)
    split = datetime.fromtimestamp(rates.split_ms / 1000, UTC)
    print(f"trained on {rates.trained:,} invoices before {split:%Y-%m-%d %H:%M}")
    known = rates.tested_known
    _print_table(
        ["hit-rate@10", f"{rates.tested:,} later invoices", f"{known:,} of known customers"],
        [
            [name, f"{hits / rates.tested:.1%}", f"{rates.hits_known[name] / max(known, 1):.1%}"]
            for name, hits in rates.hits.most_common()
        ],
    )


def _print_backtest(file: Path, encoding: str, products: int) -> None:
    from dynamo_shop.tools.batch.backtest import TEST_DAYS, run_backtest

    result = run_backtest(read_invoices(file, [DATE, QUANTITY], encoding).purchases, products)
    print(f"{result.products:,} products, the last {TEST_DAYS} full days")
    _print_table(
        ["method", "WAPE/day", "WAPE/week", "MAPE/week", "fill rate", "days of stock"],
        [
            [name, *(f"{share:.1%}" for share in shares), f"{stock_days:.1f}"]
            for name, (*shares, stock_days) in result.scores.items()
        ],
    )


def _print_table(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    table = Table(*columns, box=box.SIMPLE_HEAD, show_edge=False, pad_edge=False)
    for row in rows:
        table.add_row(*row)
    SafeConsole().print(table)
