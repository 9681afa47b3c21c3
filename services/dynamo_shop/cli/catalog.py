"""The `import`, `export` and `reindex` commands."""

import asyncio
import json
import sqlite3
import sys
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC
from functools import partial
from importlib.util import find_spec
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Literal
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import httpx
import typer

from dynamo.toolkit.process.extras import format_install_line
from dynamo.toolkit.process.files import open_private
from dynamo.toolkit.terminal import escape_controls
from dynamo_protos.shop import search_pb2, search_pb2_grpc
from dynamo_protos.shop.currency_pb2 import ListCurrenciesResponse
from dynamo_shop.cli.options import Address, Encoding, check_address
from dynamo_shop.domain.crypto.outgoing_tls import allow_plain_authorities
from dynamo_shop.domain.errors import HandshakeFailed, InvalidArgument, PeerFailed
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.money import as_message
from dynamo_shop.domain.sample_rates import SAMPLE_CURRENCY
from dynamo_shop.runtime.clients.currencies import list_currencies
from dynamo_shop.runtime.clients.time_zone import load_time_zone
from dynamo_shop.runtime.peers import Peers, call_peer
from dynamo_shop.services.registry import SHOP
from dynamo_shop.tools.importer.cells import parse_currency
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.exporting import CatalogExport, Cell, write_csv, write_workbook
from dynamo_shop.tools.importer.files import read_product_file
from dynamo_shop.tools.importer.images import copy_images
from dynamo_shop.tools.importer.loading import TIMEOUT_MS, ProductLoader, check_problems
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.progress import Progress

SHOWN_PROBLEMS = 100
REREAD_BYTES = 100_000
"""A smaller file is checked before the shop is asked for its currency, and may be read twice."""
POLL_INTERVAL_S = 0.2


def import_products(
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="CSV, XLSX or an XML feed; may be compressed.")
    ],
    currency: Annotated[
        str | None,
        typer.Option(
            help="Currency of prices that name none. [default: the shop's; GBP for invoices]"
        ),
    ] = None,
    stock: Annotated[
        int | None, typer.Option(min=0, max=10**9, help="Stock of products whose row has none.")
    ] = None,
    reset_stock: Annotated[
        bool, typer.Option("--reset-stock", help="Also set the stock of products that had some.")
    ] = False,
    skip_invalid: Annotated[
        bool, typer.Option("--skip-invalid", help="Import the valid rows even if others are not.")
    ] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print the products as JSON lines; import nothing.")
    ] = False,
    keep_totals: Annotated[
        bool, typer.Option("--keep-totals", help="Import rows that may hold totals or units.")
    ] = False,
    skip_totals: Annotated[
        bool, typer.Option("--skip-totals", help="Leave out rows that may hold totals or units.")
    ] = False,
    encoding: Encoding = "utf-8",
    address: Address = SHOP,
    weight_unit: Annotated[
        Literal["g", "kg", "oz", "lb"] | None, typer.Option(help="Unit of weights that name none.")
    ] = None,
    tax: Annotated[
        Literal["included", "excluded"] | None,
        typer.Option(help="The price to read if the file has one with tax and one without."),
    ] = None,
    timezone: Annotated[
        str | None,
        typer.Option(help="Time zone of sale dates, as in Europe/Paris. [default: the shop's]"),
    ] = None,
    image_base: Annotated[
        str, typer.Option(metavar="URL", help="The URL that precedes the file's image paths.")
    ] = "",
    fetch_images: Annotated[
        bool, typer.Option("--fetch-images", help="Download all images and store them in the shop.")
    ] = False,
    compare: Annotated[
        bool, typer.Option("--compare", help="A dry run that also asks the shop, and warns.")
    ] = False,
    ignore_column: Annotated[
        list[str] | None,
        typer.Option(
            metavar="TITLE",
            help="Import rows although the shop cannot apply this column. May be repeated.",
        ),
    ] = None,
) -> None:
    """Import products from a merchant's file or from invoice lines.

    New products need the columns name and price; an update needs sku and the columns to change.
    Reads Shopify, WooCommerce, Magento and PrestaShop exports and product feeds. Safe to repeat; a
    product that the file marks as unpublished is removed.
    """
    check_address(address)
    try:
        currency = parse_currency(currency) if currency else None
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="--currency") from None
    if image_base and not image_base.startswith(("https://", "http://")):
        raise typer.BadParameter(f"{image_base!r} is not an https URL", param_hint="--image-base")
    if keep_totals and skip_totals:
        raise typer.BadParameter(
            "cannot be combined with --keep-totals", param_hint="--skip-totals"
        )
    options = ReadOptions(
        weight_unit or "",
        tax or "",
        _parse_timezone(timezone),
        image_base,
        fetch_images,
        progress=Progress(partial(typer.echo, err=True)),
        skips_invalid=skip_invalid,
        totals="keep" if keep_totals else "skip" if skip_totals else "refuse",
        ignored_columns=ignore_column or (),
    )
    needs_defaults = not (currency and timezone) and (compare or not dry_run)
    if needs_defaults and file.is_file() and file.stat().st_size > REREAD_BYTES:
        options = asyncio.run(_add_shop_currency(options, address))
        with suppress(PeerFailed):  # Only the contents show whether the time zone is needed.
            options = asyncio.run(_add_shop_time_zone(options, address))
            needs_defaults = False
    contents = read_product_file(file, currency, encoding, options)
    if needs_defaults and contents.products and (skip_invalid or not contents.problems):
        options = asyncio.run(_add_shop_currency(options, address))
        if contents.has_local_dates:
            options = asyncio.run(_add_shop_time_zone(options, address))
        has_other_currency = not currency and options.shop_currency != SAMPLE_CURRENCY
        if has_other_currency or str(options.shop_time_zone) != "UTC":
            contents = read_product_file(file, currency, encoding, options)
    _report(file, contents.notes, contents.problems)
    check_problems(len(contents.problems), skip_invalid)
    if not contents.products and not contents.withdrawn:
        raise InvalidArgument("FILE", f"{file} has no products to import")
    if reset_stock and stock is None and all(each.stock is None for each in contents.products):
        problem = f"--reset-stock has no effect, because {file} has no count in a column `stock`"
        if not contents.fields and not contents.withdrawn:
            raise InvalidArgument("FILE", problem)
        typer.echo(f"warning: {problem}", err=True)
    if compare:
        _print_products(contents)
        asyncio.run(_compare(file, contents, address, reset_stock))
        return
    if dry_run:
        typer.echo("a dry run checks only the file; --compare adds the shop's warnings", err=True)
        if not currency:
            typer.echo("a dry run does not ask the shop for its currency; see --currency", err=True)
        if contents.price_changes and not timezone:
            typer.echo(
                "a dry run does not ask the shop for its time zone; see --timezone", err=True
            )
        _print_products(contents)
        return
    counts = asyncio.run(_load(file, contents, address, stock, reset_stock))
    counts["invalid"] += len(contents.problems)
    _print_summary(counts)
    if counts["invalid"] and not skip_invalid:
        problem = f"rows that the shop refused: {counts['invalid']:,}"
        raise InvalidArgument("FILE", f"{problem}; the other rows were imported")


def export_products(
    file: Annotated[
        Path | None,
        typer.Argument(metavar="[FILE]", help="A .csv or .xlsx file. [default: print CSV]"),
    ] = None,
    address: Address = SHOP,
) -> None:
    """Export the products on sale, to edit them in a spreadsheet and import them again.

    An existing file is replaced once the export is complete.
    """
    check_address(address)
    writers = {".csv": write_csv, ".xlsx": write_workbook}
    if file and file.suffix.lower() not in writers:
        raise typer.BadParameter(f"{file} must end in .csv or .xlsx", param_hint="FILE")
    if file and not file.parent.is_dir():
        raise typer.BadParameter(f"there is no directory {file.parent}", param_hint="FILE")
    if file and file.suffix.lower() == ".xlsx" and not find_spec("openpyxl"):
        raise InvalidArgument("FILE", f"writing XLSX needs openpyxl; {format_install_line('xlsx')}")
    export = asyncio.run(_read_catalog(address))
    rows: Iterable[Sequence[Cell]] = export.list_rows()
    if file:
        with TemporaryDirectory(dir=file.parent) as scratch:
            staged = Path(scratch, file.name)
            with open(staged, "wb", opener=open_private) as output:
                writers[file.suffix.lower()](rows, output)
            staged.replace(file)
    else:
        if sys.stdout.isatty():
            rows = ([escape_controls(c) if isinstance(c, str) else c for c in row] for row in rows)
        write_csv(rows, sys.stdout.buffer)
    typer.echo(f"{export.products:,} exported", err=True)


def reindex(
    verify: Annotated[
        bool, typer.Option("--verify", help="Only compare the index with the catalog.")
    ] = False,
    address: Address = SHOP,
) -> None:
    """Rebuild one process's search index online and print its digest.

    Exits with status 1 if it differs from the catalog, as it may while products change.
    """
    check_address(address)
    status = asyncio.run(_reindex(address, verify))
    typer.echo(f"{status.products:,} products\n  {status.index_digest} index")
    typer.echo(f"  {status.catalog_digest} catalog")
    if status.index_digest != status.catalog_digest:
        raise typer.Exit(1)


def _parse_timezone(name: str | None) -> ZoneInfo | None:
    try:
        return ZoneInfo(name) if name else None
    except ZoneInfoNotFoundError, ValueError, OSError:
        message = f"{name!r} is not a time zone; use a name such as Europe/Paris"
        raise typer.BadParameter(message, param_hint="--timezone") from None


def _print_products(contents: FileContents) -> None:
    for product, units in contents.products:
        printed = {**to_json(product), "stock": units}
        if changes := contents.price_changes.get(product.product_id):
            printed["scheduled_prices"] = [
                {"at_ms": at_ms, "price": to_json(as_message(price))} for at_ms, price in changes
            ]
        typer.echo(json.dumps(printed, sort_keys=True))


def _report(file: Path, notes: Iterable[str], problems: Iterable[str]) -> None:
    for message in (*notes, *islice(problems, SHOWN_PROBLEMS)):
        typer.echo(escape_controls(f"{file}: {message}"), err=True)


def _print_summary(counts: Counter[str]) -> None:
    names = ("created", "updated", "unchanged", "stocked", "invalid")
    typer.echo(", ".join(f"{counts[name]:,} {name}" for name in names))
    details = {
        "removed": "removed, because the file no longer sells them",
        "unsold": "stay off sale, because the file does not publish them",
        "scheduled": "will change price when a sale starts or ends",
        "kept": "kept their current stock; --reset-stock overwrites it",
        "without_stock": "have no stock in the file; --stock N makes new ones available",
    }
    for name, text in details.items():
        if counts[name]:
            typer.echo(f"{counts[name]:,} {text}")


async def _compare(file: Path, contents: FileContents, address: str, reset_stock: bool) -> None:
    currencies = (await _ask_shop(address)).known_currency_codes
    async with Peers(address) as peers:
        loader = ProductLoader(
            peers, default_stock=None, reset_stock=reset_stock, currencies=currencies
        )
        try:
            await loader.compare(contents, contents.options.progress)
        finally:
            _report(file, loader.plan.render_notes(), loader.plan.problems)


async def _load(
    file: Path, contents: FileContents, address: str, stock: int | None, reset_stock: bool
) -> Counter[str]:
    options, currencies = contents.options, (await _ask_shop(address)).known_currency_codes
    async with Peers(address) as peers:
        if options.fetches_images:
            tls = allow_plain_authorities(httpx.create_ssl_context())
            async with httpx.AsyncClient(verify=tls, timeout=TIMEOUT_MS / 1000) as http:
                for failure in await copy_images(contents, peers, http, options.progress):
                    typer.echo(escape_controls(failure), err=True)
        loader = ProductLoader(
            peers, default_stock=stock, reset_stock=reset_stock, currencies=currencies
        )
        try:
            await loader.load(contents, options.progress)
        except InvalidArgument:
            raise
        except BaseException:
            done = sum(loader.counts[name] for name in ("created", "updated", "unchanged"))
            stopped = f"stopped after {done:,} of {len(contents.products):,} products"
            typer.echo(f"{stopped}; repeat the command to import the rest", err=True)
            raise
        finally:
            _report(file, loader.plan.render_notes(), loader.plan.problems)
        plan = loader.plan
        return loader.counts + Counter(scheduled=plan.scheduled, without_stock=plan.without_stock)


async def _read_catalog(address: str) -> CatalogExport:
    await _ask_shop(address)
    async with Peers(address) as peers:
        try:
            zone = await load_time_zone(peers, TIMEOUT_MS)
        except PeerFailed:
            zone = UTC  # every exported time has its offset
        export = CatalogExport(peers, zone)
        try:
            await export.read()
        except sqlite3.OperationalError as error:
            problem = f"cannot keep the catalog in a temporary file: {error}"
            raise InvalidArgument(
                "FILE", f"{problem}; set TMPDIR to a disk with more room"
            ) from error
        return export


async def _add_shop_currency(options: ReadOptions, address: str) -> ReadOptions:
    return replace(options, shop_currency=(await _ask_shop(address)).shop_currency_code)


async def _add_shop_time_zone(options: ReadOptions, address: str) -> ReadOptions:
    if options.timezone:
        return options
    async with Peers(address) as peers:
        return replace(options, shop_time_zone=await load_time_zone(peers, TIMEOUT_MS))


async def _ask_shop(address: str) -> ListCurrenciesResponse:
    try:
        async with Peers(address) as peers:
            return await list_currencies(peers, TIMEOUT_MS)
    except HandshakeFailed:
        raise
    except PeerFailed as error:
        problem = f"no shop answers at {address} ({error.code})"
        remedy = "start it with `dynamo-shop up`, or pass --address"
        raise InvalidArgument("--address", f"{problem}; {remedy}") from None


async def _reindex(address: str, verify: bool) -> search_pb2.IndexStatus:
    async with Peers(address) as peers:
        search = peers.stub("search", search_pb2_grpc.SearchServiceStub)
        if not verify:
            await call_peer(search.RebuildIndex, search_pb2.RebuildIndexRequest(), TIMEOUT_MS)
        request = search_pb2.GetIndexStatusRequest()
        while (await call_peer(search.GetIndexStatus, request, TIMEOUT_MS)).building:
            await asyncio.sleep(POLL_INTERVAL_S)
        request.verify = True
        status: search_pb2.IndexStatus = await call_peer(search.GetIndexStatus, request, TIMEOUT_MS)
        return status
