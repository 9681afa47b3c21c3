"""Address rules, tax by state, and the recipient on orders, pick jobs and emails."""

from pathlib import Path

import pytest
from shop.catalog import background_work
from shop.gateway import ADDRESS, CARD, PASSWORD, RECIPIENT, running_gateway
from shop.pages import Shopper, enter_card, running_storefront
from timing.polling import eventually

from dynamo_protos import hipstershop_pb2 as demo
from dynamo_protos.shop.common_pb2 import Address
from dynamo_protos.shop.pricing_pb2 import TaxTable
from dynamo_shop.domain.addresses import accept_address, format_address, review_address
from dynamo_shop.domain.countries import load_rules
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.domain.money import Money
from dynamo_shop.services.hipstershop.translated import to_native_address
from dynamo_shop.services.pricing.basket import BasketItem
from dynamo_shop.services.pricing.tax import check_rates, compute_tax, parse_tax_table

ALBANY = {"street_address": "1 Main St", "city": "Albany", "postal_code": "12207", "country": "US"}


def build_address(**changes: str) -> Address:
    return Address(**ALBANY | {"name": "Ann Lee"} | changes)


@pytest.mark.parametrize(
    ("country", "typed", "normalized"),
    [
        ("US", (" new  york", "122071234"), ("NY", "12207-1234")),
        ("US", ("", "12207"), ("NY", "12207")),
        ("USA", ("us-ny", "12207"), ("NY", "12207")),
        ("US", ("Washington DC", "20001"), ("DC", "20001")),
        ("Canada", ("Québec", "h3z2y7"), ("QC", "H3Z 2Y7")),
        ("IT", ("Lazio", "00144"), ("RM", "00144")),
        ("ES", ("", "28039"), ("Madrid", "28039")),
        ("JP", ("東京都", "１５４００２３"), ("Tokyo", "154-0023")),
        ("CN", ("Beijing", "100084"), ("Beijing Shi", "100084")),
        ("UK", ("Kent", "sw1a1aa"), ("Kent", "SW1A 1AA")),
        ("LV", ("", "1073"), ("", "LV-1073")),
        ("SE", ("", "SE-114 55"), ("", "11455")),
        ("IE", ("", ""), ("", "")),
    ],
)
def test_states_and_postal_codes_are_normalized(
    country: str, typed: tuple[str, str], normalized: tuple[str, str]
) -> None:
    given = build_address(country=country, state=typed[0], postal_code=typed[1])
    address = accept_address(given, verify=False)
    assert (address.state, address.postal_code) == normalized
    assert accept_address(address, verify=False) == address


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"postal_code": "", "state": "NY"}, "postal_code"),
        ({"postal_code": "1220", "state": "NY"}, "postal_code"),
        ({"state": "OR"}, "postal_code"),
        ({"state": "Narnia", "postal_code": "00000"}, "state"),
        ({"postal_code": "00000"}, "state"),
        ({"city": " "}, "city"),
        ({"name": " "}, "name"),
        ({"name": "Ann\x1b[2J"}, "name"),
        ({"country": "Atlantis"}, "country"),
        ({"phone": "555 0100"}, "phone"),
        ({"phone": "none"}, "phone"),
    ],
)
def test_the_field_at_fault_is_named(changes: dict[str, str], field: str) -> None:
    with pytest.raises(InvalidArgument) as caught:
        accept_address(build_address(**changes), verify=False)
    assert caught.value.field == f"address.{field}"


def test_an_address_without_a_name_needs_only_what_released_callers_send() -> None:
    assert accept_address(Address(**ADDRESS), verify=True) == Address(**ADDRESS)
    unchecked = build_address(name="", state="OR")
    assert accept_address(unchecked, verify=False) == unchecked
    with pytest.raises(InvalidArgument):
        accept_address(unchecked, verify=True)


@pytest.mark.parametrize("country", ["US", "CA", "AU", "ES", "IT", "JP", "IN", "TR", "HK", "MX"])
def test_every_state_is_found_by_the_spelling_that_is_stored(country: str) -> None:
    rules = load_rules(country)
    assert rules.states
    for state in rules.states.values():
        assert rules.find_state(state.label) == rules.find_state(state.local_label) == state


def test_labels_follow_the_country_and_drop_nothing() -> None:
    us = review_address(build_address(phone="(518) 555-0100")).address
    assert format_address(us) == ["Ann Lee", "1 Main St", "Albany, NY 12207", "United States"]
    assert us.phone == "+1 518-555-0100"
    german = build_address(name="A\nB %C", country="de", postal_code="53111", state="NRW")
    assert format_address(german) == ["A B %C", "1 Main St", "53111 Albany", "NRW", "Germany"]
    assert format_address(Address(state="NY", country="US")) == ["NY", "United States"]
    assert to_native_address(demo.Address(country="USA", zip_code=2134)).postal_code == "02134"


def compute_percent(table: TaxTable, **changes: str) -> int | str:
    """Return the tax on 100 USD, or the field that is refused."""
    price = Money.of("USD", 100)
    items = [BasketItem("mug", 1, price, frozenset())]
    try:
        (tax,), *_ = compute_tax(parse_tax_table(table), build_address(**changes), items, [price])
    except InvalidArgument as error:
        return error.field
    return int(tax.amount)


@pytest.mark.parametrize("spelling", ["NY", "New York"])
def test_no_spelling_or_omission_avoids_tax(spelling: str) -> None:
    table = TaxTable()
    table.rates.add(country="US", state=spelling, percent="4")
    table.rates.add(country="US", state=spelling, postal_prefix="100", percent="9")
    assert {compute_percent(table, state=s) for s in ("NY", "new york", "N.Y.", "", "Nwe")} == {4}
    assert compute_percent(table, state="", postal_code="10001") == 9
    assert compute_percent(table, state="", postal_code="") == "address.state"
    assert compute_percent(table, state="NY", postal_code="") == "address.postal_code"
    assert compute_percent(table, state="Oregon", postal_code="") == 0
    assert compute_percent(table, country="FR", postal_code="") == 0


@pytest.mark.parametrize("state", ["New Yrok", "New York"])
def test_a_rate_that_cannot_apply_is_refused_but_a_stored_one_still_loads(state: str) -> None:
    table = TaxTable()
    table.rates.add(country="US", state="NY", percent="4")
    table.rates.add(country="US", state=state, percent="5")
    assert compute_percent(table, state="NY") == 4
    with pytest.raises(InvalidArgument) as caught:
        check_rates(table)
    assert caught.value.field == "rates.state"


@pytest.mark.slow
async def test_api_orders_get_the_accounts_name_and_a_checked_address(tmp_path: Path) -> None:
    async with running_gateway(tmp_path) as web:
        await web.stock("mug")
        ann = await web.sign_up("ann")
        await ann.ok("PATCH", "/api/me", name="Ann Lee")
        await ann.ok("POST", "/api/cart/items", product_id="mug", quantity=1)
        card = {"card_token": (await ann.ok("POST", "/api/me/cards", **CARD))["card_token"]}
        wrong = {"address": ALBANY | {"state": "OR"}}
        for method, path, body in (
            ("POST", "/api/checkout/quote", wrong | {"currency_code": "USD"}),
            ("POST", "/api/checkout", wrong | card),
            ("PUT", "/api/me/addresses/home", wrong),
        ):
            response = await ann.request(method, path, json=body, headers={"idempotency-key": "k"})
            (problem,) = response.json()["error"]["fields"]
            assert (response.status_code, problem["field"]) == (422, "address.postal_code")
        bought = await ann.ok("POST", "/api/checkout", "k", address=ALBANY, **card)
        assert bought["order"]["address"] == ALBANY | {
            "name": "Ann Lee",
            "state": "NY",
            "phone": "",
        }
        await ann.ok("PATCH", "/api/me", name="Ann Smith")
        assert await ann.ok("POST", "/api/checkout", "k", address=ALBANY, **card) == bought
        with pytest.raises(PeerFailed):
            await web.call("pricing.PutTaxTable", rates=[{"country": "US", "state": "XX"}])


@pytest.mark.slow
async def test_the_recipient_reaches_staff_and_emails_until_erased(tmp_path: Path) -> None:
    async with running_storefront(tmp_path) as web, background_work(web.shop, "notification"):
        web.shop.flags.apply({"warehouse.manual_picking": True})
        sam, ann = await Shopper(web).register("sam", "staff"), await Shopper(web).register("ann")
        await web.call("user.PutAddress", user_id=ann.user_id, address_id="old", address=ADDRESS)
        await ann.add_to_cart("mug")
        await ann.open("/checkout")
        page = await ann.submit("/checkout", 422)
        assert page.invalid_fields == ["name", "postal_code"]
        await ann.submit("/checkout", name="Ann Lee", postal_code="75001", phone="0123456789")
        (saved,) = (await web.call("user.GetUser", user_id=ann.user_id)).addresses
        assert (saved.address_id, saved.address.name) == ("old", RECIPIENT["name"])
        await ann.submit("/shipping", shipping="express")
        await ann.submit("/payment", **enter_card())
        id = ann.url.rpartition("/")[2]

        label = "Ann Lee 1 Rue Haute 75001 Paris France +33 1 23 45 67 89"
        text = (await sam.open(ann.url)).text
        assert f"{label} Shipping option Express" in text
        assert f"Customer {ann.user_id} Email ann@" in text
        await sam.open("/staff/jobs")
        await sam.reload_until(f"Express shipping {label}")
        await sam.submit(id, state="packed")

        async def is_in_both_emails() -> bool:
            texts = [" ".join(mail.decode().split()) for mail in web.shop.mails]
            return sum(f"by express shipping to: {label}" in text for text in texts) == 2

        await eventually(is_in_both_emails)
        await ann.open("/account/privacy")
        await ann.submit("/erase", password=PASSWORD)
        assert (await web.call("warehouse.GetJob", job_id=id)).address == Address(country="France")
