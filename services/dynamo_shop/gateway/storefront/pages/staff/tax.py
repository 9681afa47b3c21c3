"""The tax table, edited one rate at a time."""

from typing import Any

from starlette.responses import Response

from dynamo_protos.shop.pricing_pb2 import TaxRate, TaxTable
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.places import find_country, name_place
from dynamo_shop.domain.products.categories import join_conditions
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.storefront.coverage import measure_coverage, parse_conditions
from dynamo_shop.gateway.storefront.editing import find_row, take_edited_row
from dynamo_shop.gateway.storefront.page import declare_staff_page, find_route
from dynamo_shop.gateway.storefront.view import View

GET_TAX = find_route("GET /api/admin/tax")
PUT_TAX = find_route("PUT /api/admin/tax")
PATH = "/staff/tax"


async def show_tax(view: View) -> Response:
    rates = (await view.run(GET_TAX)).rates
    at = find_row(rates, view.form["row"] if view.is_submission else view.query.get("edit", ""))
    rows = [(name_place(rate.country), hash_message(rate), rate) for rate in rates]
    categories = [*{rate.category for rate in rates if rate.category}]
    coverages = await measure_coverage(view, [[each] for each in categories])
    return await view.render(
        "staff/tax.html",
        rows=sorted(rows, key=lambda row: (row[0], row[2].state, row[2].postal_prefix)),
        coverages=dict(zip(categories, coverages, strict=True)),
        find_country=find_country,
        join_conditions=join_conditions,
        edited=("", "", TaxRate()) if at is None else rows[at],
    )


async def save_rate(view: View) -> Response:
    form, table = view.form, await view.run(GET_TAX)
    if len(conditions := await parse_conditions(view, form["category"])) > 1:
        raise invalid({"category": "add a rate for each category, or write \\, for a comma in one"})
    rate = TaxRate(
        **form.pick("state", "postal_prefix"),
        category="".join(conditions),
        country=find_country(form["country"]) or form["country"],
        percent=form.read_percent("percent"),
        included=bool(form["included"]),
        taxes_shipping=bool(form["taxes_shipping"]),
    )
    rates = list(table.rates)
    if rate in rates and form["row"] not in map(hash_message, rates):  # a repeated submission
        return view.redirect(PATH, "saved")
    at, rows = take_edited_row(form, rates), [to_json(each) for each in rates]
    if at is None:
        rows.append(to_json(rate))
    else:
        rows[at] = to_json(rate)
        if find_country(rates[at].country) == rate.country:  # its rates must agree on this
            for row in rows:
                if find_country(row["country"]) == rate.country:
                    row["included"] = rate.included
    return await _store(view, table, rows, "saved")


async def remove_rate(view: View) -> Response:
    table = await view.run(GET_TAX)
    removed = take_edited_row(view.form, table.rates)
    rows = [to_json(rate) for at, rate in enumerate(table.rates) if at != removed]
    return await _store(view, table, rows, "removed")


async def _store(view: View, read: TaxTable, rows: list[dict[str, Any]], notice: str) -> Response:
    try:
        await view.run(PUT_TAX, rates=rows, expected_sha256=hash_message(read))
    except HttpError as error:
        if "rates" in error.fields:
            raise invalid({"country": "a rate already covers these sales; edit that one"}) from None
        if "rates.included" in error.fields:
            problem = "match the country's other rates, or edit one of them to change them all"
            raise invalid({"included": problem}) from None
        raise
    return view.redirect(PATH, notice)


PAGES = (
    declare_staff_page(f"GET {PATH}", show_tax),
    declare_staff_page(f"POST {PATH}", save_rate, show_tax),
    declare_staff_page(f"POST {PATH}/delete", remove_rate, show_tax),
)
