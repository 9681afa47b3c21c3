"""An import warns where only a missing import record could tell whether a cell applies."""

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.catalog import product, put_products
from shop.imports import Merchant, running_merchant
from shop.server import FakeTables, running_shop
from typer.testing import CliRunner

from dynamo_shop.cli.commands import app
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.tools.local.seed_data import load_sample_products

EXPORT = (
    "sku,name,price,description,summary,sale price,date sale price ends,stock,in stock?,status",
    "lamp,Lamp,10,Long,Short,8,2020-01-31,9,0,active",
    "mug,Mug,5,,,,,3,1,active",
    "idea,Idea,1,,,,,,,draft",
)
PLAIN = ("sku,name,price,description", "lamp,Lamp,10,Long", "mug,Mug,5,")
RISKS = {
    "sku,sale price\nlamp,8": "date sale price ends",
    "sku,stock\nlamp,9\nmug,7": "in stock?",
    "sku,summary\nlamp,Short\nmug,Tall": "description",
    "sku,name,price\nidea,Idea,1\nmug,Mug,5": "status",
}
"""Files whose line 2 is at risk, and the column that each lacks."""


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        yield merchant


@pytest.fixture
async def upgraded(merchant: Merchant) -> Merchant:
    """Has EXPORT as release 0.6.0 imported it."""
    products = [product("lamp", "Lamp", "10", description="Long"), product("mug")]
    await merchant.office.call("catalog.BatchPutProducts", products=products)
    await merchant.office.call("inventory.BatchSetStock", units={"mug": 3})
    return merchant


async def list_warnings(merchant: Merchant, *lines: str) -> list[str]:
    result = await merchant.load(*lines, reset=True, skips_invalid=False)
    return [note for note in result.notes if "warning" in note]


@pytest.mark.parametrize("update", RISKS)
async def test_a_warning_names_the_line_and_the_column(upgraded: Merchant, update: str) -> None:
    assert not await list_warnings(upgraded, "sku,name,price", "lamp,Lamp,11")
    (warning,) = await list_warnings(upgraded, update)
    assert warning.startswith("line 2: ")
    assert f"`{RISKS[update]}`" in warning


@pytest.mark.parametrize(
    ("update", "column"),
    [
        ("Handle,Title,Variant Price,Status,Published\ncard,Card,5,active,true", "gift card"),
        ("sku,product_online,qty,is_in_stock\nlamp,1,9,1", "manage stock"),
    ],
)
async def test_a_platform_needs_its_columns(upgraded: Merchant, update: str, column: str) -> None:
    (warning,) = await list_warnings(upgraded, update)
    assert f"`{column}`" in warning


@pytest.mark.parametrize(
    "update",
    [
        "sku,price\nlamp,12",
        "sku,stock\nlamp,0\nmug,7",
        "sku,stock,availability\nlamp,9,in stock",
        "sku,description\nlamp,Longer",
        "sku,sale price,date sale price ends\nlamp,8,",
        "sku,name,price,status\ncup,Cup,1,active",
    ],
)
async def test_an_ordinary_update_gets_no_warning(upgraded: Merchant, update: str) -> None:
    assert not await list_warnings(upgraded, update)


@pytest.mark.parametrize("complete", [EXPORT, PLAIN])
async def test_the_complete_file_ends_the_warnings(
    upgraded: Merchant, complete: tuple[str, ...]
) -> None:
    for text in ("\n".join(complete), *RISKS):
        assert not await list_warnings(upgraded, text)


async def test_the_complete_file_corrects_what_was_applied(upgraded: Merchant) -> None:
    before = await upgraded.read()
    for text in RISKS:
        assert await list_warnings(upgraded, text)
    await upgraded.load(*EXPORT, reset=True)
    assert await upgraded.read() == before


@pytest.mark.parametrize("has_samples", [False, True])
async def test_a_new_shop_gets_no_warning(merchant: Merchant, has_samples: bool) -> None:
    if has_samples:
        await merchant.office.call("catalog.BatchPutProducts", products=load_sample_products())
    assert not await list_warnings(merchant, *PLAIN)
    await merchant.office.call("catalog.PutProduct", product=product("by-staff", "Vase"))
    for text in RISKS:
        assert not await list_warnings(merchant, text)


@pytest.mark.slow
async def test_compare_warns_and_writes_nothing(tmp_path: Path) -> None:
    (file := tmp_path / "part.csv").write_text("sku,sale price\nmug,4")
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(names=["catalog", "inventory", "currency"], tables=tables) as shop:
        await put_products(shop, product("mug"))
        arguments = ["import", str(file), "--address", f"127.0.0.1:{shop.server.port}"]
        compared = await asyncio.to_thread(CliRunner().invoke, app, [*arguments, "--compare"])
        imported = await asyncio.to_thread(CliRunner().invoke, app, arguments)
    assert json.loads(compared.stdout)["product_id"] == "mug"
    assert "1 updated" in imported.stdout
    for result in (compared, imported):
        assert "line 2: warning" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("reread_bytes", [100_000, 0], ids=["small", "large"])
async def test_only_sale_dates_without_an_offset_need_the_time_zone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reread_bytes: int
) -> None:
    async def fail(*arguments: object) -> None:
        raise PeerFailed("UNAVAILABLE", "PEER_DOWN", "shipping is down", unknown=False)

    async def run_command(name: str, file: Path) -> int:
        arguments = [name, str(file), "--address", f"127.0.0.1:{shop.server.port}"]
        return (await asyncio.to_thread(CliRunner().invoke, app, arguments)).exit_code

    monkeypatch.setattr("dynamo_shop.cli.catalog.load_time_zone", fail)
    monkeypatch.setattr("dynamo_shop.cli.catalog.REREAD_BYTES", reread_bytes)
    plain = tmp_path / "plain.csv"
    plain.write_text("sku,name,price\nmug,Mug,4")
    dated = tmp_path / "dated.csv"
    dated.write_text("sku,price,sale price,date sale price ends\nmug,4,3,2099-01-31")
    with_offset = tmp_path / "with_offset.csv"
    with_offset.write_text(f"{dated.read_text()}T00:00:00+01:00")
    tables = FakeTables()
    tables.known.clear()
    async with running_shop(names=["catalog", "inventory", "currency"], tables=tables) as shop:
        assert await run_command("import", plain) == 0
        assert await run_command("import", with_offset) == 0
        assert await run_command("export", tmp_path / "export.csv") == 0
        assert await run_command("import", tmp_path / "export.csv") == 0
        assert await run_command("import", dated) != 0
