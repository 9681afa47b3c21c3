"""`dynamo-shop rebuild`: read models made anew from the tables that decide what is true."""

import asyncio
from typing import Annotated

import typer

from dynamo_client import connect
from dynamo_shop.cli.options import Seeds
from dynamo_shop.services import SERVICES
from dynamo_shop.store.read_models import digest, digest_of_truth
from dynamo_shop.store.read_models import rebuild as make_anew
from dynamo_shop.store.tables import Tables, open_tables

DIFFERENT = 1
"""The exit status if a read model says something else than it should."""


def rebuild(
    verify: Annotated[
        bool, typer.Option("--verify", help="Change nothing; say whether they are right.")
    ] = False,
    seeds: Seeds = "127.0.0.1:7400",
) -> None:
    """Make all read models anew, while all goes on, and print counts and digests.

    Exit status 1 if --verify finds one that is not what it is made of.
    """
    if not asyncio.run(_run(verify, seeds)):
        raise typer.Exit(DIFFERENT)


async def _run(verify: bool, seeds: str) -> bool:
    with_models = [service for service in SERVICES.values() if service.read_models]
    specs = [spec for service in with_models for spec in service.tables]
    async with connect(seeds) as database:
        tables = await open_tables(database, specs)
        return await (verified(tables) if verify else rebuilt(tables))


async def rebuilt(tables: Tables) -> bool:
    """All of them, made anew and told."""
    for service in SERVICES.values():
        for model in service.read_models:
            rows, written, removed = await make_anew(model, tables)
            print(f"{model.table.name}: {rows:,} rows, {written:,} written, {removed:,} removed")
            print(f"  {await digest(model, tables)}")
    return True


async def verified(tables: Tables) -> bool:
    """Whether each says what it is made of."""
    are_right = True
    for service in SERVICES.values():
        for model in service.read_models:
            there, wanted = await digest(model, tables), await digest_of_truth(model, tables)
            is_right = there == wanted
            print(f"{model.table.name}: {'right' if is_right else 'different'}")
            print(f"  {there}" if is_right else f"  {there}\n  {wanted} is what it is made of")
            are_right = are_right and is_right
    return are_right
