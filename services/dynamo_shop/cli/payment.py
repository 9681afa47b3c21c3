"""The commands around payments: the vault and the provider as processes, and the reconciliation."""

import asyncio
import json
import random
from pathlib import Path
from typing import Annotated, Any

import typer

from dynamo.terminal import escape_controls
from dynamo_client import connect
from dynamo_shop.cli.options import (
    Address,
    Listen,
    MetricsPort,
    PeerOptions,
    Port,
    ReadyFile,
    Seeds,
    beside,
    log_as_json,
    peers_of,
)
from dynamo_shop.domain.errors import CannotServe, PeerFailed
from dynamo_shop.payment.processor import PAYMENTS
from dynamo_shop.payment.replay import CALL_MS, Account, Replay
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.process import run_server
from dynamo_shop.runtime.serve import ServeOptions, serve
from dynamo_shop.services import SHOP
from dynamo_shop.simulated.provider.ledger import Ledger
from dynamo_shop.simulated.provider.servicer import Behaviour, provider_service
from dynamo_shop.store.tables import open_tables
from dynamo_shop.vault.encryption import key_of
from dynamo_shop.vault.servicer import CARDS, vault_service

DIFFERENT = 1
"""The exit status if accounts differ."""


def _share(told: str) -> Any:
    return typer.Option(min=0, max=1, metavar="0…1", help=told)


def vault(
    key_file: Annotated[
        Path, typer.Option(help="The key of all cards; made at the first start. Keep a copy.")
    ],
    seeds: Seeds = "127.0.0.1:7400",
    host: Listen = "127.0.0.1",
    port: Port = 7901,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
) -> None:
    """Keep cards, encrypted, in a process that nothing else runs in."""
    log_as_json()
    if key_file.parent.is_dir() and not key_file.exists():
        asyncio.run(_check_no_cards(seeds, key_file))
    services = [vault_service(key_of(key_file))]
    run_server(serve(ServeOptions(services, seeds, host, port, {}, ready_file, metrics_port)))


def provider(
    ledger: Annotated[Path, typer.Option(help="The file of its ledger; made at the first start.")],
    latency_ms: Annotated[float, typer.Option(min=0, help="Of an answer, on average.")] = 0,
    lost: Annotated[float, _share("Of requests done and not answered.")] = 0,
    duplicated: Annotated[float, _share("Of callbacks that come twice.")] = 0,
    reordered: Annotated[float, _share("Of callbacks that come out of order.")] = 0,
    notify: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="The payment service; empty: no callbacks.")
    ] = SHOP,
    host: Listen = "127.0.0.1",
    port: Port = 7902,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
) -> None:
    """Play the payment provider: a simulator, as unreliable as asked for."""
    log_as_json()
    behaviour = Behaviour(latency_ms, lost, duplicated, reordered)
    with Ledger(ledger) as book:
        services = [provider_service(book, behaviour, random.Random(), bool(notify))]
        peers = {"payment": notify}
        run_server(serve(ServeOptions(services, "", host, port, peers, ready_file, metrics_port)))


def replay(
    verify: Annotated[
        bool, typer.Option("--verify", help="Compare with the provider's ledger and the orders.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="One JSON object.")] = False,
    seeds: Seeds = "127.0.0.1:7400",
    address: Address = SHOP,
    peer: PeerOptions = None,
) -> None:
    """Make all payments anew from their events, and count them.

    Exit status 1 if --verify finds a difference, or cannot ask the provider or the orders.
    """
    peers = Peers(address, {**beside(address), **peers_of(peer)})
    account = asyncio.run(_replayed(verify, seeds, peers))
    if as_json:
        print(json.dumps(_as_json(account), indent=2))
    else:
        print(escape_controls("\n".join(_as_lines(account))))
    if verify and account.orders is None:
        missing = f"not verified: no order service answers at {peers.address('order')}"
        told = f"{missing}; give the shop's --address, or --peer order=HOST:PORT"
        raise PeerFailed("UNAVAILABLE", "PEER_MISSING", told, unknown=False)
    if account.differences:
        raise typer.Exit(DIFFERENT)


async def _check_no_cards(seeds: str, key_file: Path) -> None:
    """Before a key is made, which would open none of them. Raises CannotServe, DynamoError."""
    async with connect(seeds) as database:
        if CARDS.name not in await database.tables():
            return
        if [card async for card in database.strong(CARDS.name).scan(limit=1, timeout_ms=CALL_MS)]:
            raise CannotServe(
                f"{key_file} is not there, and the vault has cards that only its key opens; put "
                f"the file back, or give them up with `dynamo table drop {CARDS.name}`"
            )


async def _replayed(verify: bool, seeds: str, peers: Peers) -> Account:
    async with connect(seeds) as database, peers:
        tables = await open_tables(database, [PAYMENTS])
        look = Replay(tables.strong(PAYMENTS.name), peers)
        return await (look.verify() if verify else look.count())


def _as_json(account: Account) -> dict[str, Any]:
    return {
        "payments": {str(state): count for state, count in sorted(account.states.items())},
        "open": account.open,
        "events": account.events,
        "ledger_entries": account.entries,
        "orders": account.orders,
        "differences": [each._asdict() for each in account.differences],
    }


def _as_lines(account: Account) -> list[str]:
    """A table of counts, then every difference."""
    counts: list[tuple[str, int | str]] = [("payments", account.states.total())]
    counts += [(f"  {state}", count) for state, count in sorted(account.states.items())]
    counts += [("waiting for the provider", account.open), ("events", account.events)]
    if account.entries is not None:
        orders = "no service" if account.orders is None else account.orders
        counts += [("entries of the provider's ledger", account.entries), ("orders", orders)]
        counts += [("differences", len(account.differences))]
    lines = [f"{what:<34}{count:>12}" for what, count in counts]
    return lines + [f"{id}: {what}" for id, what in account.differences]
