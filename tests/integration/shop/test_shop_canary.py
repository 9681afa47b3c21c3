"""A card number never appears in clear in files, change streams, logs, metrics or responses."""

import asyncio
import logging
from pathlib import Path
from random import Random
from typing import Any
from urllib.request import urlopen

import grpc
import grpc.aio
import pytest
from programs.small_node import small
from shop.canary import CANARY, forms
from shop.payment_stack import PaymentStack, card_of, intent
from structlog.testing import capture_logs

from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.runtime import engines
from dynamo_protos.shop import payment_pb2
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.hosting.server import start_server
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.order.records import ORDERS, scan_orders
from dynamo_shop.services.payment.replay import PaymentReplay
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.services.vault.encryption import CardCipher, load_or_create_key
from dynamo_shop.services.vault.servicer import vault_service
from dynamo_shop.store.tables import open_tables
from dynamo_shop.tools.simulated.provider.ledger import Ledger
from dynamo_shop.tools.simulated.provider.servicer import ProviderFaults, provider_service

TABLES = ("shop_payment", "shop_vault")


def read_files(folder: Path) -> dict[str, bytes]:
    files = [file for file in folder.rglob("*") if file.is_file()]
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}


def scrape_metrics(port: int) -> str:
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as page:
        return str(page.read().decode())


async def exercise_card(stack: PaymentStack) -> tuple[str, list[str]]:
    """Make valid and invalid calls with the card; return its token and all responses."""
    card = await stack.vault.Tokenize(card_of(CANARY))
    outputs = [str(card), str(await stack.payments.CreateIntent(intent(card.card_token)))]
    await stack.call("Authorize")
    stack.provider.behaviour = ProviderFaults(lost=1)
    wrong = [
        stack.call("Capture"),
        stack.vault.Tokenize(card_of(CANARY, year=1999)),
        stack.vault.Tokenize(card_of(CANARY[:-1] + "7")),
        stack.payments.CreateIntent(intent(CANARY, "q")),
        stack.payments.CreateIntent(intent(f"{CANARY[:4]} {CANARY[4:]}", "q")),
    ]
    for call in wrong:
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await call
        outputs.append(f"{error.value!r} {error.value.trailing_metadata()}")
    stack.provider.behaviour = ProviderFaults()
    await stack.call("Capture")
    get = payment_pb2.ListEventsRequest(payment_id="p")
    return card.card_token, [*outputs, str(await stack.payments.ListEvents(get))]


async def read_changes(database: Any, names: tuple[str, ...]) -> list[str]:
    outputs = []
    for name in names:
        async with asyncio.timeout(30):
            async for change in database.strong(name).watch(existing=True):
                outputs.append(f"{change!r} {change.value!r}")
                if name == "shop_vault" or "CAPTURE" in outputs[-1]:
                    break
    return outputs


@pytest.mark.slow
async def test_card_number_is_stored_only_encrypted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engines, "EngineOptions", small)
    caplog.set_level(logging.DEBUG)
    key = load_or_create_key(tmp_path / "key")
    with capture_logs() as logs, Ledger(tmp_path / "ledger") as ledger:
        services = [
            SERVICES["payment"],
            vault_service(key),
            provider_service(ledger, ProviderFaults(), Random(1), True),
        ]
        async with (
            LocalCluster(1, tmp_path / "data") as cluster,
            connect(cluster.seeds) as database,
            Peers() as peers,
        ):
            tables = await open_tables(
                database, [ORDERS, *(s for each in services for s in each.tables)]
            )
            host = ServiceHost(Calls(), tables, peers)
            server = await start_server(services, host, "127.0.0.1", 0)
            async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
                token, outputs = await exercise_card(PaymentStack(server, channel, ledger))
            account = await PaymentReplay(tables.strong("shop_payment"), peers).verify(
                scan_orders(tables)
            )
            assert (account.events, account.differences) == (6, [])
            outputs += await read_changes(database, TABLES)
            stored = (await tables.strong("shop_vault").get(token)).value
            with host.calls.metrics.serve_http("127.0.0.1", 0) as port:
                metrics = await asyncio.to_thread(scrape_metrics, port)
            await server.stop(1)
    counted = 'shop_call_seconds_count{code="%s",method="/shop.v1.VaultService/Tokenize"} %d.0'
    assert {counted % ("OK", 1), counted % ("INVALID_ARGUMENT", 2)} <= set(metrics.splitlines())
    assert CardCipher(key).decrypt(token, stored).number == CANARY, "the key decrypts it"
    sources = {
        **read_files(tmp_path),
        "answers and changes": "\n".join(outputs).encode(),
        "metrics": metrics.encode(),
        "logs": f"{logs} {caplog.text}".encode(),
    }
    assert sum(token.encode() in data for data in sources.values()) >= 3, (
        "the search must find the token"
    )
    for name, data in sources.items():
        assert not [form for form in forms(CANARY) if form in data], name
        assert CANARY[:12].encode() not in data, name
