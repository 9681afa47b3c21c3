"""The merchant's currencies and rates, the ECB's files, and what a stale rate stops."""

import io
import zipfile
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from shop.catalog import background_work, money
from shop.gateway import ADDRESS, CARD, running_gateway
from shop.pages import Document, Shopper, enter_card, running_storefront
from timing.polling import eventually

from dynamo_protos.shop.currency_pb2 import CurrencySettings
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.services.currency.ecb import FILE_BYTES_MAX, merge_rates, read_ecb_file
from dynamo_shop.services.currency.logic import normalize_settings, parse_settings
from dynamo_shop.util.cache import LastingCopy

DAY = date(2026, 3, 2)
CSV = b"Date, USD, JPY, CYP, \n02 March 2026, 1.25, 160.00, N/A, \n"
XML = b"""<?xml version="1.0" encoding="UTF-8"?>
<g:Envelope xmlns:g="urn:envelope" xmlns="urn:rates"><Cube>
<Cube time='2026-02-27'><Cube currency='USD' rate='1.1'/></Cube>
<Cube time='2026-03-02'><Cube currency='USD' rate='1.25'/><Cube currency='JPY' rate='160'/></Cube>
</Cube></g:Envelope>"""


def compress(data: bytes) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr(zipfile.ZipInfo("eurofxref.csv"), data, zipfile.ZIP_DEFLATED)
    return packed.getvalue()


def build_settings(**changes: Any) -> CurrencySettings:
    rates = [{"currency_code": "USD", "rate": "1.25"}]
    fields = {"shop_currency_code": "EUR", "offered_currency_codes": ["USD"], "rates": rates}
    return normalize_settings(CurrencySettings(**fields | changes), DAY)


def days_ago(days: int) -> str:
    return (datetime.now(UTC).date() - timedelta(days=days)).isoformat()


def test_a_rate_applies_until_it_is_stale_and_sample_rates_only_to_estimates() -> None:
    exchange, price = parse_settings(build_settings()), Money.of("EUR", 10)
    last, stale = DAY + timedelta(days=7), DAY + timedelta(days=8)
    assert exchange.convert(price, "USD", last) == Money.of("USD", "12.50")
    assert exchange.describe(last).currency_codes == ["EUR", "USD"]
    assert exchange.describe(stale).currency_codes == ["EUR"]
    for amount, code in ((price, "USD"), (Money.of("USD", 1), "EUR")):
        with pytest.raises(FailedPrecondition):
            exchange.convert(amount, code, stale)
    with pytest.raises(InvalidArgument):
        exchange.convert(price, "JPY", DAY)
    assert exchange.estimate(price, "USD") == Money.of("USD", "12.50")
    assert exchange.estimate(price, "JPY") == Money.of("JPY", 1264)


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"shop_currency_code": ""}, "shop_currency_code"),
        ({"shop_currency_code": "USD"}, "rates.currency_code"),
        ({"offered_currency_codes": ["TRY"]}, "offered_currency_codes"),
        ({"max_rate_age_days": 367}, "max_rate_age_days"),
        ({"rates": [{"currency_code": "USD", "rate": "1"}] * 2}, "rates.currency_code"),
        *(
            ({"rates": [{"currency_code": "USD", "rate": rate}]}, "rates.rate")
            for rate in ("", "0.0", "-1", "1,25", "NaN", "1e3")
        ),
        *(
            ({"rates": [{"currency_code": "USD", "rate": "1", "date": day}]}, "rates.date")
            for day in ("2026-03-04", "3/2/26")
        ),
    ],
)
def test_invalid_settings_name_the_field(changes: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        build_settings(**changes)
    assert caught.value.field == field


@pytest.mark.parametrize(
    "file",
    [
        XML,
        CSV,
        compress(CSV),
        CSV.decode().replace("\n", "\r\n").encode("utf-8-sig"),
        b"Rates\n" + CSV.replace(b",", b";").lower(),
    ],
    ids=["xml", "csv", "zip", "windows", "spreadsheet"],
)
def test_ecb_files_give_cross_rates_and_keep_newer_ones(file: bytes) -> None:
    read = read_ecb_file(file)
    assert read == (DAY, {"USD": Decimal("1.25"), "JPY": 160, "EUR": 1})
    newer = {"currency_code": "JPY", "rate": "130", "date": "2026-03-03"}
    settings = build_settings(shop_currency_code="USD", rates=[newer])
    merged = merge_rates(settings, read, DAY)
    assert {each.currency_code: each.rate for each in merged.rates} == {"EUR": "0.8", "JPY": "130"}
    assert not merged.offered_currency_codes
    for other, day in (
        (settings, DAY + timedelta(8)),
        (build_settings(shop_currency_code="AED"), DAY),
    ):
        with pytest.raises(InvalidArgument):
            merge_rates(other, read, day)


@pytest.mark.parametrize(
    "file",
    [
        b"",
        b"sku,price\nmug,5\n",
        XML[:-20],
        b"<!DOCTYPE x>" + XML.partition(b"\n")[2],
        CSV.replace(b"1.25", b"1,25"),
        CSV.replace(b"1.25", b"0"),
        CSV.replace(b"02 March 2026", b"02/03/2026"),
        CSV.partition(b"0.00")[0],
        compress(CSV)[:-30],
        compress(CSV + bytes(FILE_BYTES_MAX)),
        compress(CSV).replace(b"\x08\x00", b"\x0c\x00"),  # claims bzip2
    ],
    ids=range(11),
)
def test_other_files_are_refused(file: bytes) -> None:
    with pytest.raises(InvalidArgument) as caught:
        read_ecb_file(file)
    assert caught.value.field == "file"


async def test_the_last_copy_outlasts_a_peer_but_none_is_invented() -> None:
    answers = [None, "rates", None]

    async def load(timeout_ms: float) -> str:
        if (answer := answers.pop(0)) is None:
            raise PeerFailed("UNAVAILABLE", "DOWN", "down", unknown=False)
        return answer

    copy = LastingCopy(load, 60)
    with pytest.raises(PeerFailed):
        await copy.get(1000)
    assert await copy.get(1000) == "rates"
    copy.invalidate()
    assert (await copy.get(1000), answers) == ("rates", [])


@pytest.mark.slow
async def test_customers_pay_only_in_offered_currencies_at_current_rates(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        sam, ann = await web.sign_up("sam", "staff"), await web.sign_up("ann")
        await web.stock("mug", "10")
        rates = [
            {"currency_code": "USD", "rate": "1.25"},
            {"currency_code": "GBP", "rate": "0.5"},
            {"currency_code": "JPY", "rate": "160", "date": days_ago(9)},
        ]
        settings = {"shop_currency_code": "EUR", "offered_currency_codes": ["GBP", "JPY"]}
        await sam.ok("PUT", "/api/admin/currencies", **settings, rates=rates, version=0)
        late = await sam.put(
            "/api/admin/currencies", json={"shop_currency_code": "CHF", "version": 0}
        )
        assert late.json()["error"]["reason"] == "VERSION_CHANGED"
        await web.call(
            "pricing.PutPromotion",
            promotion_id="stale",
            name="Sale",
            kind="PROMOTION_KIND_AMOUNT",
            amount=money("100", "JPY"),
        )
        for code, status in (("TRY", 422), ("EUR", 200)):
            rate = {"option": "standard", "cost": {"currency_code": code, "amount": "4.90"}}
            response = await sam.put("/api/admin/shipping/rates", json={"rates": [rate]})
            assert response.status_code == status

        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
        card = (await ann.ok("POST", "/api/me/cards", **CARD))["card_token"]
        for code, reason in (("TRY", "INVALID"), ("USD", "INVALID"), ("JPY", "RATE_STALE")):
            body = {"address": ADDRESS, "card_token": card, "currency_code": code}
            response = await ann.post("/api/checkout", json=body, headers={"idempotency-key": "k"})
            assert response.json()["error"]["reason"] == reason
        quote = await ann.ok("POST", "/api/checkout/quote", address=ADDRESS, currency_code="GBP")
        assert quote["total"] == {"currency_code": "GBP", "amount": "6.45"}
        quote = await ann.ok("POST", "/api/checkout/quote", address=ADDRESS)
        bought = await ann.ok("POST", "/api/checkout", "k", address=ADDRESS, card_token=card)
        assert quote["total"] == {"currency_code": "EUR", "amount": "12.90"}
        assert bought["order"]["total"] == quote["total"]
        assert (await (await web.sign_up("bob")).ok("GET", "/api/me"))["currency_code"] == "EUR"

        async def find(limit: str) -> int | None:
            return (await ann.get(f"/api/search?max_price={limit} GBP")).json().get("total")

        async with background_work(web.shop, "search"):
            await eventually(lambda: find("4.00"))
            assert await find("3.99") == 0


@pytest.mark.slow
async def test_staff_choose_euros_and_load_the_ecbs_file(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web:
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        assert "sample exchange rates" in (await sam.open("/staff/orders")).text
        await sam.open("/staff/currencies")
        page = await sam.submit("/currencies", shop_currency_code="EUR")
        assert "sample exchange rates" not in page.text
        assert "Nothing can be sold: the shipping rates are in USD" in page.text
        page = await sam.submit("/rates", 422, currency_code="USD", rate="1,250")
        assert page.invalid_fields == ["rate"]

        action, values = page.find_form("/ecb")
        for file, status in (
            (CSV, 422),
            (CSV.replace(b"02 March 2026", days_ago(2).encode()), 200),
        ):
            response = await sam.client.post(action, data=values, files={"file": file})
            assert response.status_code == status
        sam.page = Document(response.text)
        assert "Nothing can be sold" not in sam.page.text
        assert f"Rate of {days_ago(2)}" in (await sam.submit("/JPY", offered="on")).text

        assert "€7.19" in (await ann.open("/product/mug")).text
        assert "¥1,151" in (await ann.submit("/currency", currency_code="JPY")).text
        assert "¥719" not in ann.page.text
        await sam.submit("/JPY", rate="100")
        assert "¥719" in (await ann.add_to_cart("mug")).text
        await ann.reach_payment()
        await sam.submit("/JPY", rate="101")
        assert "have changed" in (await ann.submit("/payment", 409, **enter_card())).text
        await sam.submit("/USD", renew="on")

        settings = await web.call("currency.GetCurrencySettings")
        settings.rates[0].date = days_ago(9)
        await web.call(
            "currency.PutCurrencySettings", **{f.name: v for f, v in settings.ListFields()}
        )
        web.gateway.currencies.invalidate()
        assert "Sales in JPY have stopped" in (await sam.open("/staff/stock")).text
        page = await ann.submit("/payment", 409, **enter_card())
        assert "We cannot take JPY at the moment" in page.text
        assert "Pay €14.38" in page.text
