"""The product page and its reviews."""

import asyncio
from functools import partial
from typing import Any, NamedTuple

from starlette.responses import Response

from dynamo_protos.shop import catalog_pb2, checkout_pb2, common_pb2, gateway_pb2
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.domain.settings import Feature
from dynamo_shop.gateway.errors import invalid
from dynamo_shop.gateway.routes.checkout import quote_click
from dynamo_shop.gateway.routes.recommendation import BOUGHT_TOGETHER, SIMILAR
from dynamo_shop.gateway.routes.review import LIST_REVIEWS, PUT_REVIEW
from dynamo_shop.gateway.storefront.page import Page, find_route
from dynamo_shop.gateway.storefront.stock import (
    list_needed_stocks,
    list_variants,
    read_stocks,
    recall_sold_out,
    select_sold_out,
)
from dynamo_shop.gateway.storefront.tiles import (
    ROW_LENGTH,
    Row,
    fetch_product,
    fill_row,
    find_sale_prices,
    omit_groups,
)
from dynamo_shop.gateway.storefront.variant_links import VariantLinks, link_variants
from dynamo_shop.gateway.storefront.view import View

LIST_OFFERS = find_route("GET /api/products/{product_id}/offers")
REVIEWS_PER_PAGE = 10
ROWS = {"Often bought together": BOUGHT_TOGETHER, "Similar products": SIMILAR}


class Choice(NamedTuple):
    """One way to buy the product: from the shop itself or from a seller."""

    item_id: str
    seller: str
    price: common_pb2.Money
    available: int | None
    """None if the inventory did not answer, and search does not mark it as sold out."""
    regular_price: common_pb2.Money | None = None


async def show_product(view: View) -> Response:
    id = view.params["product_id"]
    product = await fetch_product(view, id)
    reviews = view.run(
        LIST_REVIEWS,
        product_id=id,
        limit=REVIEWS_PER_PAGE,
        page_token=view.page_token,
        with_variants=True,
    )
    offered, variants, reviews, ad, *related = await asyncio.gather(
        view.optional(view.run(LIST_OFFERS, product_id=id)),
        _link_variants(view, product),
        view.optional(reviews),
        view.optional(_choose_ad(view, product)),
        *(view.optional(view.run(each, product_id=id, limit=ROW_LENGTH)) for each in ROWS.values()),
    )
    linked = {each.product_id: each for _, values in variants for each in values.values()}
    tiles = (each.product_id for found in related if found for each in found.products)
    unchecked = await list_needed_stocks(view, tiles)
    await view.optional(read_stocks(view, [id, *linked, *unchecked]))
    recalled = await view.optional(recall_sold_out(view, [id, *linked])) or set()
    (choices, click), sold_out, rows = await asyncio.gather(
        _list_choices(view, product, offered, was_sold_out=id in recalled),
        view.optional(select_sold_out(view, [*linked.values()] if view.stocks else [])),
        _build_rows(view, product, related),
    )
    if choices[0].available:  # a seller has it
        recalled.discard(id)
    return await view.render_dated(
        "product.html",
        product=product,
        best=choices[0],
        click=click,
        others=[choice for choice in choices[1:] if choice.available != 0],
        variants=variants,
        sold_out=(sold_out or set()) | recalled,
        reviews=reviews,
        rows=rows,
        ad=ad,
        is_offer=is_offer(id),
        takes_reviews=view.visit.gateway.flags.is_enabled(Feature.REVIEW_SUBMISSION),
    )


async def write_review(view: View) -> Response:
    if not view.form["stars"]:
        raise invalid({"stars": "choose 1 to 5 stars"})
    texts, stars = view.form.pick("title", "text", "author"), view.form.parse_integer("stars")
    await view.run(PUT_REVIEW, **view.params, **texts, stars=stars, with_variants=True)
    return view.redirect(view.path.removesuffix("/review"), "reviewed")


async def _list_choices(
    view: View, product: catalog_pb2.Product, offered: Any, *, was_sold_out: bool
) -> tuple[list[Choice], checkout_pb2.Quote | None]:
    """Return the buy box's choice first, and the quote for buying one of it with one click."""
    id, stock = product.product_id, view.stocks.get(product.product_id)
    last_known = 0 if was_sold_out else None
    choices = [Choice(id, "", product.price, stock.available if stock else last_known)]
    if offered:
        choices += [Choice(o.offer_id, o.seller_name, o.price, o.available) for o in offered.offers]
        choices.sort(key=lambda choice: choice.item_id != offered.buy_box_id)
    is_held = bool(stock and stock.held and choices[0].item_id == id and choices[0].available == 0)
    (prices, regular), click = await asyncio.gather(
        find_sale_prices(view, [(choice.item_id, choice.price) for choice in choices], [product]),
        _quote_click(view, choices[0].item_id, ignore_stock=not is_held),
    )
    if is_held and click and not click.short_product_ids:
        choices[0] = choices[0]._replace(available=1)  # held by this customer's own challenge
    return [
        each._replace(price=price, regular_price=regular.get(each.item_id))
        for each, price in zip(choices, prices, strict=True)
    ], click


async def _quote_click(view: View, item_id: str, ignore_stock: bool) -> checkout_pb2.Quote | None:
    if not view.visit.is_registered:
        return None
    click = gateway_pb2.OneClickRequest(product_id=item_id, currency_code=view.currency)
    return await view.optional(quote_click(view.visit, click, ignore_stock))


async def _link_variants(view: View, product: catalog_pb2.Product) -> VariantLinks:
    if not product.group_id:
        return []
    return link_variants(product, await view.optional(list_variants(view, product.group_id)) or [])


async def _build_rows(view: View, product: catalog_pb2.Product, related: list[Any]) -> list[Row]:
    rows = await asyncio.gather(*map(partial(fill_row, view), ROWS, related, strict=False))
    others = [omit_groups(row, [product]) for row in rows]
    return list({row.title: row for row in others if row}.values())  # both may be the fallback


async def _choose_ad(view: View, product: catalog_pb2.Product) -> catalog_pb2.Product | None:
    """Return another product to advertise. The ads' texts promise discounts that may not exist."""
    if not view.visit.gateway.flags.is_enabled(Feature.RECOMMENDATIONS):
        return None
    ads = (await view.visit.call("ads.GetAds", context_keys=product.categories)).ads
    ids = [ad.redirect_url.removeprefix("/product/") for ad in ads]
    if not (others := [id for id in ids if id != product.product_id]):
        return None
    # An ad shows no price, so search's copy will do, which needs no store request.
    found = await view.attempt(view.visit.call("search.GetIndexedProducts", product_ids=others))
    if found is None:
        found = await view.visit.call(
            "catalog.BatchGetProducts", product_ids=others, ignore_schedules=True
        )
    return next(iter(found.products), None)


PAGES = (
    Page("GET /product/{product_id}", "browse", show_product),
    Page("POST /product/{product_id}/review", "use_account", write_review, show_product),
)
