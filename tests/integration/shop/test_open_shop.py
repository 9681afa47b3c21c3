"""End to end: `dynamo-shop up`, the other commands, and purchases while processes are killed."""

import asyncio
import json
import os
import signal
from pathlib import Path
from typing import Any

import pytest
from typer.testing import CliRunner

from dynamo_bench.chaos.checks.verdicts import have_passed
from dynamo_bench.shop.chaos import ShopChaosPlan, sell_out
from dynamo_bench.shop.process import ShopProcess
from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import CannotServe

pytestmark = [pytest.mark.integration, pytest.mark.slow]

QUICK = ShopChaosPlan(clients=20, units=5, kills=2, seconds=5, seed=5)
DEMO_ORDERS = 2


@pytest.mark.long
async def test_local_shop_survives_kills_and_serves_every_command(tmp_path: Path) -> None:
    async with ShopProcess("--stock", "5", "--apart", "checkout", directory=tmp_path) as shop:
        await _check_second_shop_fails(shop)
        outcome = await sell_out(QUICK, shop, print)
        assert have_passed(outcome.verdicts), outcome.verdicts
        assert len(outcome.kills) == 2
        await _check_demo(shop)
        sold = int(outcome.verdicts[0].because.split()[0])  # a returned unit may sell again
        await _check_learn(shop, tmp_path, sold + DEMO_ORDERS)
        await _check_reconciliation(shop)
        pids = _pids(Path(shop.facts["run"]))
        os.kill(shop.facts["pid"], signal.SIGINT)
        assert await shop.ended() == 0, shop.log_tail()
        assert not [pid for pid in pids if _exists(pid)]


def _pids(directory: Path) -> list[int]:
    """Read the pids from the ready files, which exclude the store's nodes."""
    return [json.loads(file.read_text())["pid"] for file in directory.iterdir()]


def _exists(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


async def _run_command(*words: object) -> Any:
    """Run a `dynamo-shop` command in a thread."""
    return await asyncio.to_thread(CliRunner().invoke, app, [str(word) for word in words])


async def _check_second_shop_fails(shop: ShopProcess) -> None:
    """A second shop can use neither the same directory nor the same ports."""
    data, port = Path(shop.facts["run"]).parent, shop.facts["shop"].rpartition(":")[2]
    again = await _run_command("up", "--data", data, "--port", 9000)
    assert isinstance(again.exception, CannotServe)
    assert "is in use by another `dynamo-shop up`" in str(again.exception)
    other = await _run_command("up", "--data", data / "other", "--port", port)
    assert isinstance(other.exception, CannotServe)
    assert f"port {port} is in use" in str(other.exception)


async def _check_demo(shop: ShopProcess) -> None:
    data = Path(shop.facts["run"]).parent
    result = await _run_command("demo", "--json", "--address", shop.facts["shop"], "--data", data)
    assert result.exit_code == 0, result
    scenes: dict[str, Any] = json.loads(result.stdout)
    assert [line["quantity"] for line in scenes["cart"]["facts"][0]["lines"]] == ["2", "1"]
    assert [int(stock["held"]) for stock in scenes["held"]["facts"]] == [2, 1]
    assert scenes["saga"]["facts"][0]["stage"] == "done"
    assert scenes["payment"]["facts"][-1]["kind"] == "CAPTURE_SUCCEEDED"
    (order,) = scenes["order"]["facts"]
    assert f"Your order {order['number']}" in scenes["mail"]["text"]
    declined, *stocks = scenes["declined"]["facts"]
    assert declined["stage"] == "failed"
    assert not any("held" in stock for stock in stocks)
    assert len(scenes["pressed_twice"]["facts"]) == 1


async def _check_learn(shop: ShopProcess, directory: Path, baskets: int) -> None:
    seeds = ",".join(shop.facts["seeds"])
    result = await _run_command("learn", "--seeds", seeds)
    assert result.stdout == f"{baskets} baskets; 0 products have recommendations\n", result
    file = directory / "invoices.csv"
    rows = [f"{invoice},{product}" for invoice in (1, 2, "C3") for product in ("mug", "pot")]
    file.write_text("\n".join(["InvoiceNo,StockCode", *rows]))
    result = await _run_command("learn", file, "--seeds", seeds)
    assert result.stdout == "2 baskets; 2 products have recommendations\n", result


async def _check_reconciliation(shop: ShopProcess) -> None:
    peers = f"provider={shop.facts['provider']}", f"order={shop.facts['shop']}"
    seeds = ",".join(shop.facts["seeds"])
    options = ("--seeds", seeds, "--peer", peers[0], "--peer", peers[1])
    result = await _run_command("replay", "--verify", *options)
    assert result.exit_code == 0, result.output
