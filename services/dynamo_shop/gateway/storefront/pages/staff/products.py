"""The list of products, and the editor of one product or variant with its stock and photos."""

import base64
from datetime import tzinfo
from typing import Any
from urllib.parse import quote

from starlette.responses import Response

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_protos.shop.inventory_pb2 import Stock
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import to_json
from dynamo_shop.domain.products.offers import is_offer
from dynamo_shop.gateway.errors import HttpError, invalid, not_found
from dynamo_shop.gateway.routes.catalog import PUT_PRODUCTS, list_group
from dynamo_shop.gateway.routes.shipping import CATALOG_BATCH_SIZE
from dynamo_shop.gateway.storefront.editing import (
    SEEN,
    Values,
    blame_stock_field,
    declare_editor,
    merge_edits,
    upload_image,
)
from dynamo_shop.gateway.storefront.moments import choose_time_zone
from dynamo_shop.gateway.storefront.page import Handler, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.pages.staff.finding import (
    PAGE_LENGTH,
    find_stored,
    search_products,
)
from dynamo_shop.gateway.storefront.pages.staff.fulfilment import count_unpacked
from dynamo_shop.gateway.storefront.product_forms import (
    DETAILS,
    PRICE_FIELDS,
    derive_id,
    parse_changes,
    read_values,
)
from dynamo_shop.gateway.storefront.tiles import is_below
from dynamo_shop.gateway.storefront.variants import name_group, name_variant
from dynamo_shop.gateway.storefront.view import View
from dynamo_shop.runtime.clients.currencies import check_known
from dynamo_shop.util.concurrency import split_batches

LIST_PRODUCTS = find_route("GET /api/admin/products")
DELETE_PRODUCT = find_route("DELETE /api/admin/products/{product_id}")
GET_AVAILABILITY = find_route("GET /api/admin/availability")
ADJUST = find_route("POST /api/admin/stock/{product_id}/adjustments")
PATH = "/staff/products"
SCANS = 10
"""A page scans on, at most SCANS times, while it has found only offers and removed products."""
RACES = 3


async def show_products(view: View) -> Response:
    if query := view.query.get("q", "").strip():
        products, next_token = await search_products(view, query)
    else:
        products, next_token = await _scan_products(view)
    ids = [product.product_id for product in products]
    found = await view.attempt(view.run(GET_AVAILABILITY, product_ids=ids)) if ids else None
    return await view.render(
        "staff/products.html",
        products=products,
        stocks={stock.product_id: stock.available for stock in found.stocks} if found else {},
        is_below=is_below,
        next_token=next_token,
    )


async def show_new_product(view: View) -> Response:
    """A new variant starts as a copy of the product in `variant_of`."""
    base, zone = await _read_base(view), await choose_time_zone(view)
    values = read_values(base, None, zone)
    values["name"] = name_group(base.product)
    values["currency_code"] = values["currency_code"] or view.shared.currencies.shop_currency_code
    return await _render_editor(view, base.product, values, zone, is_new=True)


async def create_product(view: View) -> Response:
    await _apply_photo_edits(view)
    return await _repeat_after_races(_create, view)


async def _create(view: View) -> Response:
    form, stored = view.form, await _read_base(view)
    base = stored.product
    id = _check_new_id(form["product_id"] or derive_id(form["name"], form["key"]))
    fields, schedule = await _parse(view, {*DETAILS, "price", "stock"}, base)
    units, group_id = fields.pop("stock"), base.group_id or base.product_id
    sibling = Product(name=fields["name"], attributes=fields["attributes"])
    fields |= {"product_id": id, "group_id": group_id}
    if group_id:
        others = [each for each in await _list_variants(view, base) if each.product_id != id]
        fields["name"] = name_variant(fields["name"], fields["attributes"], others)
    if (existing := await find_stored(view, id)) is None:
        if group_id and not base.group_id:
            name = name_variant(base.name, base.attributes, [sibling])
            await _write(view, stored, {"group_id": group_id, "name": name}, [])
        await _write(view, StoredProduct(), fields, schedule)
    elif not _is_repeat(existing.product, fields):
        raise invalid({"product_id": "a product has this SKU; find it in the list to edit it"})
    if not (stock := await _read_stock(view, id)).on_hand and not stock.sold:
        await _set_stock(view, stock, units)
    return view.redirect(_link_editor(id), "saved")


async def show_product(view: View) -> Response:
    stored, stock, unpacked = await _read_edited(view)
    zone = await choose_time_zone(view)
    values = read_values(stored, stock.on_hand + (unpacked or 0), zone)
    return await _render_editor(view, stored.product, values, zone, unpacked=unpacked)


async def save_product(view: View) -> Response:
    await _apply_photo_edits(view)
    return await _repeat_after_races(_save, view)


async def _repeat_after_races(save: Handler, view: View) -> Response:
    """If another save came first, compare the form with its result, field by field."""
    for _ in range(RACES):
        try:
            return await save(view)
        except HttpError as error:
            if error.reason != "VERSION_CHANGED":
                raise
    return await save(view)


async def _save(view: View) -> Response:
    """Write only the fields that the form changes, so that others' edits to the rest survive."""
    form = view.form
    stored, stock, unpacked = await _read_edited(view)
    product, typed_in = stored.product, form["currency_code"]
    zone = await choose_time_zone(view)
    changed = merge_edits(form, read_values(stored, stock.on_hand + (unpacked or 0), zone))
    if product.removed and not form["restore"]:
        raise HttpError(409, "EDIT_CONFLICT", "somebody else has removed this product")
    if typed_in != form["currency_code"] and changed.intersection(PRICE_FIELDS):
        raise invalid({"price": "somebody else has changed the currency; check the amounts"})
    fields, schedule = await _parse(view, changed, product)
    if (units := fields.pop("stock", None)) is not None:
        units = _subtract_unpacked(units, unpacked)
        await _set_stock(view, stock, units, validate_only=True)
    if product.group_id and "attributes" in fields:
        others = [each for each in await _list_variants(view, product) if each is not product]
        name = name_variant(name_group(product), fields["attributes"], others)
        if name_group(product) != product.name:
            fields.setdefault("name", name)
    if "price" not in fields:
        schedule = to_json(stored)["scheduled_prices"]
    if "description" in fields and not form["own_description"]:
        await _share_description(view, product, fields["description"])
    if fields or product.removed:
        await _write(view, stored, fields, schedule)
    if units is not None:
        await _set_stock(view, stock, units)
    return view.redirect(view.path, "saved")


async def _share_description(view: View, product: Product, text: str) -> None:
    """Call this before the product is written, so that a repeated save finds the variants left."""
    _, *others = await _list_variants(view, product)
    sharing = [each for each in others if each.description == product.description]
    for batch in split_batches(sharing, CATALOG_BATCH_SIZE):
        edited = [to_json(each) | {"description": text} for each in batch]
        await _put_products(view, products=edited, only=["description"], keep_removed=True)


def _subtract_unpacked(counted: int, unpacked: int | None) -> int:
    """Return how many of the units on the shelf are not sold yet. Raises HttpError."""
    if unpacked is None:
        raise invalid({"stock": "the units that await packing cannot be counted now; try again"})
    if counted < unpacked:
        remedy = f"enter {unpacked:,} to stop sales, and refund the missing items"
        raise invalid({"stock": f"open orders need {unpacked:,}; {remedy}"})
    return counted - unpacked


async def remove_product(view: View) -> Response:
    await view.run(DELETE_PRODUCT, **view.params)
    return view.redirect(_link_editor(view.params["product_id"]), "withdrawn")


async def _scan_products(view: View) -> tuple[list[Product], str]:
    token, products = view.page_token, list[Product]()
    for _ in range(SCANS):
        page = await view.run(LIST_PRODUCTS, limit=PAGE_LENGTH, page_token=token)
        products = [each for each in page.products if not is_offer(each.product_id)]
        token = base64.urlsafe_b64encode(page.next_page_token).decode()
        if products or not token:
            break
    return sorted(products, key=lambda each: each.name.casefold()), token


async def _render_editor(
    view: View,
    product: Product,
    values: Values,
    zone: tzinfo,
    is_new: bool = False,
    unpacked: int | None = 0,
) -> Response:
    codes = (values["currency_code"], view.shared.currencies.shop_currency_code)
    return await view.render(
        "staff/product.html",
        product=product,
        values=values,
        zone=zone,
        is_new=is_new,
        unpacked=unpacked,
        currency_codes=list(dict.fromkeys(codes)),
        variants=[] if is_new else await _list_variants(view, product),
    )


async def _read_own(view: View, id: str) -> StoredProduct:
    """Sellers edit their offers themselves."""
    if is_offer(id) or (stored := await find_stored(view, id)) is None:
        raise not_found()
    return stored


async def _read_base(view: View) -> StoredProduct:
    id = view.query.get("variant_of")
    return await _read_own(view, id) if id else StoredProduct()


async def _read_edited(view: View) -> tuple[StoredProduct, Stock, int | None]:
    """Also return the sold units that await packing, which a count of the shelf includes."""
    id = view.params["product_id"]
    stored, stock = await _read_own(view, id), await _read_stock(view, id)
    unpacked = await count_unpacked(view, [id]) if stock.sold else {}
    return stored, stock, None if unpacked is None else unpacked.get(id, 0)


async def _read_stock(view: View, id: str) -> Stock:
    stock: Stock = (await view.run(GET_AVAILABILITY, product_ids=[id])).stocks[0]
    return stock


async def _list_variants(view: View, product: Product) -> list[Product]:
    """Return the product itself first."""
    if not product.group_id:
        return [product]
    group = await list_group(view.run, product.group_id)
    return [product, *(each for each in group if each.product_id != product.product_id)]


async def _apply_photo_edits(view: View) -> None:
    """Fold the upload and the choices into `media`, so that they outlast an error elsewhere."""
    form = view.form
    ids = [id for id in form["media"].split() if not form[f"remove_{id}"]]
    ids.sort(key=lambda id: id != form["first_photo"])
    form["media"] = " ".join(ids)
    if id := await upload_image(view, "photo"):
        form["media"] = " ".join(dict.fromkeys([*ids, id]))


async def _parse(
    view: View, names: set[str], base: Product
) -> tuple[dict[str, Any], list[dict[str, Any]]]:
    if names.intersection(PRICE_FIELDS):
        check_known(view.shared.currencies, "price", view.form["currency_code"])
    zone = await choose_time_zone(view)
    return parse_changes(view.form, names, base, view.visit.gateway.wall_ms(), zone)


def _check_new_id(id: str) -> str:
    try:
        check_id("product_id", id)
    except InvalidArgument:
        id = ""
    if not id.strip(".") or is_offer(id):  # browsers resolve `.` and `..` in a URL
        raise invalid({"product_id": "use up to 64 letters, digits, dots and hyphens"})
    return id


def _is_repeat(product: Product, fields: dict[str, Any]) -> bool:
    """Return whether an earlier submission of this form has created the product."""
    stored = to_json(product)
    return not product.removed and all(stored[name] == value for name, value in fields.items())


async def _set_stock(view: View, stock: Stock, units: int, validate_only: bool = False) -> None:
    if difference := units - stock.on_hand:
        view.visit.idempotency_key = f"{view.form['key'][:32]}/{stock.on_hand}/{units}"
        id, terms = stock.product_id, {"difference": difference, "expected_on_hand": stock.on_hand}
        try:
            with blame_stock_field("stock"):
                await view.run(ADJUST, product_id=id, **terms, validate_only=validate_only)
        except HttpError as error:
            if error.reason != "STOCK_CHANGED":
                raise
            if (on_hand := (await _read_stock(view, id)).on_hand) != units:
                on_hand += (await count_unpacked(view, [id]) or {}).get(id, 0)
                stored, zone = await _read_own(view, id), await choose_time_zone(view)
                view.form[SEEN] = read_values(stored, on_hand, zone).seen
                problem = f"it has just changed to {on_hand:,}. Save again to replace that"
                raise HttpError(409, "EDIT_CONFLICT", problem, {"stock": problem}) from None
    view.shared.availability.clear()


async def _write(
    view: View, stored: StoredProduct, fields: dict[str, Any], schedule: list[dict[str, Any]]
) -> None:
    """A new or removed product is written whole."""
    product = stored.product
    after = to_json(product) | fields
    is_whole = product.removed or not product.name
    scheduled = [each | {"product_id": after["product_id"]} for each in schedule]
    await _put_products(
        view,
        products=[after],
        expected_version=stored.version,
        only=[] if is_whole else sorted(fields.keys() - {"regular_price"}),
        scheduled_prices=scheduled if is_whole or "price" in fields else [],
    )


async def _put_products(view: View, **request: Any) -> None:
    try:
        await view.run(PUT_PRODUCTS, **request)
    except HttpError as error:
        if error.reason == "FULL":
            raise invalid({"description": f"{error}; shorten the description"}) from None
        raise
    view.shared.overview.clear()


def _link_editor(id: str) -> str:
    return f"{PATH}/{quote(id, safe='')}/edit"


PAGES = (
    declare_staff_page(f"GET {PATH}", show_products),
    *declare_editor(f"{PATH}/new", show_new_product, create_product, files=1),
    *declare_editor(f"{PATH}/{{product_id}}/edit", show_product, save_product, files=1),
    declare_staff_page(f"POST {PATH}/{{product_id}}/delete", remove_product, show_product),
)
