"""The home page, categories and search."""

import asyncio
import json
from functools import partial
from typing import Any, NamedTuple

from starlette.responses import Response

from dynamo_protos.shop.catalog_pb2 import Product
from dynamo_protos.shop.search_pb2 import FacetCount
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.products.categories import fold_category, is_for_sale
from dynamo_shop.domain.products.groups import drop_variants, group_key_of
from dynamo_shop.domain.products.results import ALL_FACET_VALUES, FACET_VALUES
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.routes.catalog import LIST_FEATURED
from dynamo_shop.gateway.routes.recommendation import FOR_YOU
from dynamo_shop.gateway.routes.search import SEARCH
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import Page
from dynamo_shop.gateway.storefront.sizes import rank_size
from dynamo_shop.gateway.storefront.tiles import (
    FALLBACK_TITLE,
    ROW_LENGTH,
    Row,
    build_hit_tiles,
    build_row,
    build_tiles,
    is_below,
)
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.traffic import Traffic

FEATURED_TILES, FEATURED_PAGES = 2 * ROW_LENGTH, 20
"""The home page reads on, up to this many pages, while variants leave it short of tiles."""
SORTS = {
    "": "Best match",
    "best_selling": "Best selling",
    "price_ascending": "Lowest price",
    "price_descending": "Highest price",
}


class Filter(NamedTuple):
    label: str
    matches: FacetCount
    is_active: bool
    url: str
    """Toggles the filter."""


async def show_home(view: View) -> Response:
    overview, featured, for_you = await asyncio.gather(
        view.optional(view.load_overview()),
        view.attempt(_list_featured(view)),
        build_row(view, "Picked for you", view.run(FOR_YOU, limit=ROW_LENGTH)),
    )
    rows = []
    if featured:
        rows.append(Row("Featured", await build_tiles(view, featured)))
    # A fallback row that only repeats what is on the page is left out.
    shown = {group_key_of(tile.product) for row in rows for tile in row.tiles}
    if for_you:
        ids = {group_key_of(tile.product) for tile in for_you.tiles}
        if for_you.title != FALLBACK_TITLE or ids - shown:
            rows.append(for_you)
            shown |= ids
    hits = (
        [hit for hit in overview.hits if group_key_of(hit.product) not in shown] if overview else []
    )
    if len(hits) >= (ROW_LENGTH if rows else 1):
        rows.append(Row("From our range", await build_hit_tiles(view, hits[:ROW_LENGTH])))
    return await view.render("home.html", rows=rows, is_down=overview is None and featured is None)


async def _list_featured(view: View) -> list[Product]:
    products, token = list[Product](), ""
    for _ in range(FEATURED_PAGES):
        page = await view.run(LIST_FEATURED, page_token=token)
        for_sale = [each for each in page.products if is_for_sale(each.categories)]
        products, token = drop_variants([*products, *for_sale]), page.next_page_token
        if len(products) >= FEATURED_TILES or not token:
            break
    return products[:FEATURED_TILES]


async def show_categories(view: View) -> Response:
    found = await view.run(SEARCH, limit=1, all_facet_values=True)
    return await view.render(
        "categories.html",
        categories=found.categories,
        is_cut=len(found.categories) >= ALL_FACET_VALUES,
    )


async def show_results(view: View) -> Response:
    form = Form(view.query.multi_items())
    criteria: dict[str, Any] = {
        "query": form["q"],
        "categories": view.query.getlist("category"),
        "brands": view.query.getlist("brand"),
        "attributes": view.query.getlist("attribute"),
        "sort": form["sort"] if form["sort"] and form["sort"] in SORTS else "unspecified",
        "all_facet_values": bool(form["all_filters"]),
    }
    prices = {}
    for name in ("min_price", "max_price"):
        try:
            prices[name] = form.parse_money(name, view.currency)
        except HttpError as error:
            form.reject(error)
    try:
        found = await _search(view, form, criteria, prices)
    except HttpError as error:
        if "page_token" in error.fields:  # as after a change of currency under a price filter
            return view.redirect(view.link(page=""))
        raise
    accepts = partial(_passes_filters, criteria["attributes"], prices)
    tiles, ratings = await asyncio.gather(
        build_hit_tiles(view, found.hits, accepts), view.optional(_fetch_ratings(view, found.hits))
    )
    hits = {tile.product.product_id: hit for tile, hit in zip(tiles, found.hits, strict=True)}
    rated = {id: (ratings or {}).get(hit.product.product_id) for id, hit in hits.items()}
    return await view.render(
        "results.html",
        found=found,
        tiles=tiles,
        shown=_describe_shown(hits),
        ratings={id: rating for id, rating in rated.items() if rating},
        facets=_build_facets(view, found),
        has_more_filters=not form["all_filters"]
        and max(map(len, (found.categories, found.brands, found.attributes))) >= FACET_VALUES,
        criteria=form,
        sorts=SORTS,
    )


async def _search(view: View, form: Form, criteria: dict[str, Any], prices: dict[str, Any]) -> Any:
    """If search refuses the prices, mark their field, empty `prices` and search without them."""
    try:
        return await view.run(SEARCH, **criteria, **prices, page_token=view.page_token)
    except HttpError as error:
        if not error.fields.keys() & prices.keys():
            raise
        form.reject(error)
    prices.clear()
    return await view.run(SEARCH, **criteria, page_token=view.page_token)


def _passes_filters(attributes: list[str], prices: dict[str, Any], variant: Product) -> bool:
    """Values of one attribute are alternatives. Only prices in the filter's currency compare."""
    own = {f"{name}:{text}".casefold() for name, text in variant.attributes.items()}
    wanted = {each.casefold() for each in attributes}
    matched = {each.partition(":")[0] for each in wanted & own}
    low, high = (
        as_message(Money.of(limit["currency_code"], limit["amount"])) if limit else variant.price
        for limit in (prices.get("min_price"), prices.get("max_price"))
    )
    is_in_range = not is_below(variant.price, low) and not is_below(high, variant.price)
    return is_in_range and all(each.partition(":")[0] in matched for each in wanted)


def _describe_shown(hits: dict[str, Any]) -> str:
    """Return the `results` of the page's click event as JSON. `hits` are by their tile's id."""
    return json.dumps(
        [
            {"product_id": id, "features": [round(x, 3) for x in hit.features]}
            for id, hit in hits.items()
            if hit.features
        ]
    )


async def _fetch_ratings(view: View, hits: Any) -> dict[str, Any]:
    ids = [hit.product.product_id for hit in hits]
    if not ids:
        return {}
    found = await view.visit.call(
        "review.BatchGetRatings",
        product_ids=ids,
        with_variants=True,
        partial_after_ms=view.partial_after_ms,
    )
    return {rating.product_id: rating for rating in found.ratings if rating.count}


def _build_facets(view: View, found: Any) -> dict[str, list[Filter]]:
    """Group the filters by heading. An active one is listed even without matches."""
    facets: dict[str, list[Filter]] = {}
    lists = {"category": found.categories, "brand": found.brands, "attribute": found.attributes}
    for name, counted in lists.items():
        active = view.query.getlist(name)
        counts = {each.value: each for each in counted}
        if name == "category":
            spellings = {fold_category(value): value for value in counts}
            active = [spellings.get(fold_category(value), value) for value in active]
        for value in dict.fromkeys([*counts, *active]):
            heading, _, label = value.partition(":") if name == "attribute" else (name, "", value)
            toggled = sorted(set(active) ^ {value})
            choice = Filter(
                label,
                counts.get(value, FacetCount()),
                value in active,
                view.link(**{name: toggled}),
            )
            facets.setdefault(heading, []).append(choice)
    for heading, choices in facets.items():
        if "size" in heading.lower():
            choices.sort(key=lambda choice: rank_size(choice.label))
    return facets


PAGES = (
    Page("GET /", "browse", show_home),
    Page("GET /categories", "browse", show_categories),
    Page("GET /search", "browse", show_results, traffic=Traffic.SEARCH),
)
