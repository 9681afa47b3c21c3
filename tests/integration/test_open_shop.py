"""`dynamo-shop up` as people use it, and bought out while its processes are killed."""

import asyncio
import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from dynamo_bench.shop.chaos import Plan, bought_out
from dynamo_bench.shop.process import OpenShop
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import CannotServe

pytestmark = [pytest.mark.integration, pytest.mark.slow]

QUICK = Plan(clients=20, units=5, kills=2, seconds=5, seed=5)


@pytest.mark.long
async def test_a_shop_is_opened_used_and_bought_out(tmp_path: Path) -> None:
    async with OpenShop("--stock", "5", "--apart", "checkout", directory=tmp_path) as shop:
        await _refuses_a_second(shop)
        outcome = await bought_out(QUICK, shop, print)
        assert outcome.holds, outcome.verdicts
        assert len(outcome.kills) == 2
        await _shows_purchases(shop)
        await _learns(shop, tmp_path)
        await _accounts_agree(shop)
        pids = _pids(Path(shop.facts["run"]))
        os.kill(shop.facts["pid"], signal.SIGINT)
        assert await shop.ended() == 0, shop.log_tail()
        assert not [pid for pid in pids if _exists(pid)]


def _pids(directory: Path) -> list[int]:
    """All processes but the nodes, as their ready files say."""
    return [json.loads(file.read_text())["pid"] for file in directory.iterdir()]


def _exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


async def _told(*words: object) -> Any:
    """What a command of `dynamo-shop` answers, in a thread of this process."""
    return await asyncio.to_thread(CliRunner().invoke, app, [str(word) for word in words])


async def _refuses_a_second(shop: OpenShop) -> None:
    """On the same directory, and on the same ports."""
    data, port = Path(shop.facts["run"]).parent, shop.facts["shop"].rpartition(":")[2]
    again = await _told("up", "--data", data, "--port", 9000)
    assert isinstance(again.exception, CannotServe)
    assert "is open already" in str(again.exception)
    other = await _told("up", "--data", data / "other", "--port", port)
    assert isinstance(other.exception, CannotServe)
    assert f"port {port} is in use" in str(other.exception)


async def _shows_purchases(shop: OpenShop) -> None:
    data = Path(shop.facts["run"]).parent
    done = await _told("demo", "--json", "--address", shop.facts["shop"], "--data", data)
    assert done.exit_code == 0, done
    scenes: dict[str, Any] = json.loads(done.stdout)
    assert [line["quantity"] for line in scenes["cart"]["facts"][0]["lines"]] == ["2", "1"]
    assert [int(stock["held"]) for stock in scenes["held"]["facts"]] == [2, 1]
    assert scenes["saga"]["facts"][0]["stage"] == "done"
    assert scenes["payment"]["facts"][-1]["kind"] == "CAPTURE_SUCCEEDED"
    (order,) = scenes["order"]["facts"]
    assert f"Your order {order['order_id']}" in scenes["mail"]["text"]
    declined, *stocks = scenes["declined"]["facts"]
    assert declined["stage"] == "failed"
    assert not any("held" in stock for stock in stocks)
    assert len(scenes["pressed_twice"]["facts"]) == 1


async def _learns(shop: OpenShop, directory: Path) -> None:
    """From the shop's orders, and from a file."""
    seeds = ",".join(shop.facts["seeds"])
    done = await _told("learn", "--seeds", seeds)
    assert done.stdout == "7 baskets; 0 products have others that are bought with them\n", done
    file = directory / "invoices.csv"
    rows = [f"{invoice},{product}" for invoice in (1, 2, "C3") for product in ("mug", "pot")]
    file.write_text("\n".join(["InvoiceNo,StockCode", *rows]))
    done = await _told("learn", file, "--seeds", seeds)
    assert done.stdout == "2 baskets; 2 products have others that are bought with them\n", done


async def _accounts_agree(shop: OpenShop) -> None:
    """The events of all payments, the provider's ledger and the orders."""
    peers = f"provider={shop.facts['provider']}", f"order={shop.facts['shop']}"
    seeds = ",".join(shop.facts["seeds"])
    options = ("--seeds", seeds, "--peer", peers[0], "--peer", peers[1])
    done = await _told("replay", "--verify", *options)
    assert done.exit_code == 0, done.output
