"""The `vault`, `provider` and `replay` commands."""

import asyncio
import json
import os
import random
from pathlib import Path
from typing import Annotated, Any

import typer

from dynamo.toolkit.process.logs import log_as_json
from dynamo.toolkit.terminal import escape_controls
from dynamo_shop.cli.options import (
    DEFAULT_SEEDS,
    Address,
    AllowUnauthenticated,
    Listen,
    MetricsPort,
    PeerOptions,
    Port,
    ReadyFile,
    Regions,
    Seeds,
    derive_peer_addresses,
    parse_peers,
    parse_regions,
)
from dynamo_shop.domain.errors import CannotServe, PeerFailed
from dynamo_shop.domain.stripe_settings import read_stripe_account
from dynamo_shop.runtime.hosting.process import run_server
from dynamo_shop.runtime.hosting.serve import ServeOptions, run_services
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.security.credentials import connect_store
from dynamo_shop.services.order.records import ORDERS, scan_orders
from dynamo_shop.services.payment.processor import PAYMENTS
from dynamo_shop.services.payment.replay import TIMEOUT_MS, PaymentReplay, ReplayReport
from dynamo_shop.services.registry import SHOP
from dynamo_shop.services.vault.data_keys import DATA_KEYS
from dynamo_shop.services.vault.encryption import load_or_create_key
from dynamo_shop.services.vault.servicer import CARDS, vault_service
from dynamo_shop.store.tables import open_tables
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service

EXIT_MISMATCH = 1


def _fraction_option(help_text: str) -> Any:
    return typer.Option(min=0, max=1, metavar="0…1", help=help_text)


def vault(
    key_file: Annotated[
        Path, typer.Option(help="Encryption key file, created on first start. Back it up.")
    ],
    seeds: Seeds = DEFAULT_SEEDS,
    host: Listen = "127.0.0.1",
    port: Port = 7901,
    allow_unauthenticated: AllowUnauthenticated = False,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
    regions: Regions = None,
) -> None:
    """Run the card vault in a process of its own."""
    log_as_json()
    takes_numbers = read_stripe_account(os.environ) is None
    if key_file.parent.is_dir() and not key_file.exists():
        asyncio.run(_check_no_cards(seeds, key_file))
    services = [vault_service(load_or_create_key(key_file), takes_numbers)]
    serving = ServeOptions(services, seeds, host, port, {}, ready_file, metrics_port)
    serving = serving._replace(regions=parse_regions(regions))
    run_server(run_services(serving, allows_unauthenticated=allow_unauthenticated))


def provider(
    ledger: Annotated[Path, typer.Option(help="Ledger file, created on first start.")],
    latency_ms: Annotated[float, typer.Option(min=0, help="Mean response latency.")] = 0,
    lost: Annotated[float, _fraction_option("Fraction of responses to drop.")] = 0,
    duplicated: Annotated[float, _fraction_option("Fraction of callbacks to send twice.")] = 0,
    reordered: Annotated[float, _fraction_option("Fraction of callback batches to shuffle.")] = 0,
    notify: Annotated[
        str,
        typer.Option(metavar="HOST:PORT", help="Payment service to call back; empty disables it."),
    ] = SHOP,
    host: Listen = "127.0.0.1",
    port: Port = 7902,
    allow_unauthenticated: AllowUnauthenticated = False,
    ready_file: ReadyFile = None,
    metrics_port: MetricsPort = None,
) -> None:
    """Run a simulated payment provider with fault injection."""
    log_as_json()
    behaviour = ProviderFaults(latency_ms, lost, duplicated, reordered)
    with Ledger(ledger) as open_ledger:
        services = [provider_service(open_ledger, behaviour, random.Random(), bool(notify))]
        peers = {"payment": notify}
        serving = ServeOptions(services, "", host, port, peers, ready_file, metrics_port)
        run_server(run_services(serving, allows_unauthenticated=allow_unauthenticated))


def replay(
    verify: Annotated[
        bool, typer.Option("--verify", help="Compare with the provider's ledger and the orders.")
    ] = False,
    as_json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
    seeds: Seeds = DEFAULT_SEEDS,
    address: Address = SHOP,
    peer: PeerOptions = None,
) -> None:
    """Replay payment events, count payments and reconcile them.

    Exits with status 1 if --verify finds a difference or cannot reach the provider or the order
    service.
    """
    peers = Peers(address, {**derive_peer_addresses(address), **parse_peers(peer)})
    report = asyncio.run(_replay_payments(verify, seeds, peers))
    if as_json:
        print(json.dumps(_as_json(report), indent=2))
    else:
        print(escape_controls("\n".join(_as_lines(report))))
    if verify and report.orders is None:
        missing = f"not verified: no order service answers at {peers.address('order')}"
        message = f"{missing}; give the shop's --address, or --peer order=HOST:PORT"
        raise PeerFailed("UNAVAILABLE", "PEER_MISSING", message, unknown=False)
    if report.differences:
        raise typer.Exit(EXIT_MISMATCH)


async def _check_no_cards(seeds: str, key_file: Path) -> None:
    """Refuse to create a new key while cards or data keys encrypted with the old one exist."""
    async with connect_store(seeds, "vault") as database:
        tables = await database.tables()
        for name, content in ((CARDS.name, "cards"), (DATA_KEYS.name, "account keys")):
            if name in tables and [
                item async for item in database.strong(name).scan(limit=1, timeout_ms=TIMEOUT_MS)
            ]:
                raise CannotServe(
                    f"{key_file} is missing but the vault holds {content} encrypted with it; put "
                    f"the file back, or discard the {content} with `dynamo table drop {name}`"
                )


async def _replay_payments(verify: bool, seeds: str, peers: Peers) -> ReplayReport:
    async with connect_store(seeds) as database, peers:
        tables = await open_tables(database, [PAYMENTS, ORDERS] if verify else [PAYMENTS])
        replayer = PaymentReplay(tables.strong(PAYMENTS.name), peers)
        return await (replayer.verify(scan_orders(tables)) if verify else replayer.count())


def _as_json(report: ReplayReport) -> dict[str, Any]:
    return {
        "payments": {str(state): count for state, count in sorted(report.states.items())},
        "open": report.open,
        "events": report.events,
        **({"at_stripe": report.at_stripe} if report.at_stripe else {}),
        "ledger_entries": report.entries,
        "orders": report.orders,
        "differences": [each._asdict() for each in report.differences],
    }


def _as_lines(report: ReplayReport) -> list[str]:
    """Format the counts, followed by every difference."""
    counts: list[tuple[str, int | str]] = [("payments", report.states.total())]
    counts += [(f"  {state}", count) for state, count in sorted(report.states.items())]
    counts += [("waiting for the provider", report.open), ("events", report.events)]
    if report.entries is not None:
        orders = "no service" if report.orders is None else report.orders
        counts += [("provider ledger entries", report.entries), ("orders", orders)]
        if report.at_stripe:
            counts += [("at Stripe, not compared with it", report.at_stripe)]
        counts += [("differences", len(report.differences))]
    lines = [f"{what:<34}{count:>12}" for what, count in counts]
    return lines + [f"{id}: {what}" for id, what in report.differences]
