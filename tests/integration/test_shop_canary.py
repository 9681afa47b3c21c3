"""A card that was bought with appears nowhere but encrypted: not in the store's files, values and
change streams, the provider's ledger, logs, metrics, or what callers are told."""

import asyncio
import logging
from pathlib import Path
from random import Random
from typing import Any
from urllib.request import urlopen

import grpc
import grpc.aio
import pytest
from payment_town import Town, card_of, intent
from shop_canary import CANARY, forms
from small_node import small
from structlog.testing import capture_logs

from dynamo_client import connect
from dynamo_node import LocalCluster
from dynamo_node.runtime import engines
from dynamo_protos.shop import payment_pb2
from dynamo_shop.payment.replay import Replay
from dynamo_shop.runtime.calls import Calls
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.runtime.server import start_server
from dynamo_shop.runtime.service import Host
from dynamo_shop.services import SERVICES
from dynamo_shop.simulated.provider.ledger import Ledger
from dynamo_shop.simulated.provider.servicer import Behaviour, provider_service
from dynamo_shop.store.tables import open_tables
from dynamo_shop.vault.encryption import Seal, key_of
from dynamo_shop.vault.servicer import vault_service

TABLES = ("shop_payment", "shop_vault")


def files_in(folder: Path) -> dict[str, bytes]:
    """What is in each file."""
    files = [file for file in folder.rglob("*") if file.is_file()]
    return {str(file.relative_to(folder)): file.read_bytes() for file in files}


def page_at(port: int) -> str:
    """What Prometheus would read."""
    with urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as page:
        return str(page.read().decode())


async def bought(town: Town) -> tuple[str, list[str]]:
    """What can be done with the card, right and wrong; its token, and what callers were told."""
    card = await town.vault.Tokenize(card_of(CANARY))
    told = [str(card), str(await town.payments.CreateIntent(intent(card.card_token)))]
    await town.asked("Authorize")
    town.provider.behaviour = Behaviour(lost=1)
    wrong = [
        town.asked("Capture"),
        town.vault.Tokenize(card_of(CANARY, year=1999)),
        town.vault.Tokenize(card_of(CANARY[:-1] + "7")),
        town.payments.CreateIntent(intent(CANARY, "q")),
        town.payments.CreateIntent(intent(f"{CANARY[:4]} {CANARY[4:]}", "q")),
    ]
    for call in wrong:
        with pytest.raises(grpc.aio.AioRpcError) as error:
            await call
        told.append(f"{error.value!r} {error.value.trailing_metadata()}")
    town.provider.behaviour = Behaviour()
    await town.asked("Capture")
    get = payment_pb2.ListEventsRequest(payment_id="p")
    return card.card_token, [*told, str(await town.payments.ListEvents(get))]


async def changes_of(database: Any, names: tuple[str, ...]) -> list[str]:
    """What a change stream tells of each table."""
    told = []
    for name in names:
        async with asyncio.timeout(10):
            async for change in database.strong(name).watch(existing=True):
                told.append(f"{change!r} {change.value!r}")
                if name == "shop_vault" or "CAPTURE" in told[-1]:
                    break
    return told


@pytest.mark.slow
async def test_a_card_number_is_nowhere_but_in_the_vault(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engines, "EngineOptions", small)
    caplog.set_level(logging.DEBUG)
    key = key_of(tmp_path / "key")
    with capture_logs() as logs, Ledger(tmp_path / "ledger") as ledger:
        services = [
            *(SERVICES["payment"], vault_service(key)),
            provider_service(ledger, Behaviour(), Random(1), True),
        ]
        async with (
            LocalCluster(1, tmp_path / "data") as cluster,
            connect(cluster.seeds) as database,
            Peers() as peers,
        ):
            tables = await open_tables(database, [s for each in services for s in each.tables])
            host = Host(Calls(), tables, peers)
            server = await start_server(services, host, "127.0.0.1", 0)
            async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
                token, told = await bought(Town(server, channel, ledger))
            account = await Replay(tables.strong("shop_payment"), peers).verify()
            assert (account.events, account.differences) == (6, [])
            told += await changes_of(database, TABLES)
            stored = (await tables.strong("shop_vault").get(token)).value
            with host.calls.metrics.served("127.0.0.1", 0) as port:
                metrics = await asyncio.to_thread(page_at, port)
            await server.stop(1)
    counted = 'shop_call_seconds_count{code="%s",method="/shop.v1.VaultService/Tokenize"} %d.0'
    assert {counted % ("OK", 1), counted % ("INVALID_ARGUMENT", 2)} <= set(metrics.splitlines())
    assert Seal(key).opened(token, stored).number == CANARY, "it is there, for who has the key"
    places = {
        **files_in(tmp_path),
        "answers and changes": "\n".join(told).encode(),
        "metrics": metrics.encode(),
        "logs": f"{logs} {caplog.text}".encode(),
    }
    assert sum(token.encode() in data for data in places.values()) >= 3, "all is searched"
    for name, data in places.items():
        assert not [form for form in forms(CANARY) if form in data], name
        assert CANARY[:12].encode() not in data, name
