"""Importing an export never offers a sold unit again."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from shop.imports import Merchant, running_merchant


@pytest.fixture
async def merchant(tmp_path: Path) -> AsyncIterator[Merchant]:
    async with running_merchant(tmp_path) as merchant:
        await merchant.load("sku,name,price,stock", "mug,Mug,5,10")
        yield merchant


async def sell_and_pack(merchant: Merchant, units: int) -> None:
    """Without a warehouse service, sold units leave the shelf at once."""
    lines = [{"product_id": "mug", "quantity": units}]
    await merchant.office.call("inventory.Reserve", reservation_id="r", lines=lines, ttl_ms=60_000)
    await merchant.office.call("inventory.Commit", reservation_id="r")


def edit(file: Path, old: bytes, new: bytes) -> Path:
    assert old in file.read_bytes()
    file.write_bytes(file.read_bytes().replace(old, new))
    return file


@pytest.mark.slow
@pytest.mark.parametrize("suffix", [".csv", ".xlsx"])
async def test_an_unedited_count_changes_nothing(merchant: Merchant, suffix: str) -> None:
    file = await merchant.export(suffix)
    await sell_and_pack(merchant, 3)
    (note,) = (await merchant.load_file(file, reset=True)).notes
    assert "changed since the export" in note
    assert (await merchant.read())["mug"].units == 7


async def test_an_edited_count_is_refused_once_units_were_packed(merchant: Merchant) -> None:
    file = edit(await merchant.export(), b",10,", b",15,")
    await merchant.load_file(file, reset=True)
    await sell_and_pack(merchant, 5)
    (problem,) = (await merchant.load_file(file, reset=True)).problems
    assert problem.startswith("line 2, stock")
    (problem,) = (await merchant.load_file(edit(file, b"10 with", b"?"), reset=True)).problems
    assert problem.startswith("line 2, exported stock")
    assert (await merchant.read())["mug"].units == 10
    await merchant.load_file(edit(file, b"? 0 unpacked of 0 sold", b""), reset=True)
    assert (await merchant.read())["mug"].units == 15


async def test_another_shop_can_repeat_an_edited_count(merchant: Merchant, tmp_path: Path) -> None:
    file = edit(await merchant.export(), b",10,", b",15,")
    edit(file, b"0 unpacked of 0", b"2 unpacked of 2")
    async with running_merchant(tmp_path) as other:
        for _ in range(2):
            assert not (await other.load_file(file, reset=True)).problems
            assert (await other.read())["mug"].units == 13


async def test_an_export_without_versions_warns_that_it_restores_a_product(
    merchant: Merchant,
) -> None:
    file = edit(await merchant.export(), b"exported version", b"remarks")
    await merchant.load("sku,status", "mug,discontinued")
    (note,) = (await merchant.load_file(file)).notes
    assert "on sale again" in note
