"""Read a merchant's file, which has one row per product or variant.

A variant's row may leave cells empty. They come from the first row with its handle (Shopify) or
from its parent's row (WooCommerce).
"""

import re
from collections import Counter
from collections.abc import Callable
from typing import TypeAlias, TypeVar

from dynamo.inputs.errors import InputError
from dynamo.inputs.tables import InputTable
from dynamo_protos.shop import catalog_pb2, common_pb2
from dynamo_shop.catalog.logic import check_product
from dynamo_shop.catalog.messages import from_proto
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.money import as_message
from dynamo_shop.importer import cells
from dynamo_shop.importer.columns import Columns
from dynamo_shop.importer.contents import FileContents, StockedProduct

T = TypeVar("T")
Row: TypeAlias = dict[str, str]

_ATTRIBUTES = ("color", "size", "material")
_SOURCES = {
    "description": ("description",),
    "picture": ("picture",),
    "categories": ("categories", "type"),
    "brand": ("brand",),
    "weight_grams": ("weight",),
    "featured": ("featured",),
    "group_id": ("group",),
    "attributes": ("option 1 name", *_ATTRIBUTES),
}
"""The optional product fields, and the columns that set them."""
_INHERITED = re.compile(
    r"name|description|categories|type|brand|picture|published|status|featured|option \d+ name"
)
_WOOCOMMERCE_TYPE = re.compile(r"(simple|variable|variation|grouped|external)(,.*)?")


class _BadRow(Exception):
    """Has the arguments (field, problem)."""


def read_products(table: InputTable, currency: str | None) -> FileContents:
    """`currency` applies to prices that name none. Raises InputError for an unusable header."""
    columns = Columns(table.columns)
    if "price" not in columns.titles:
        raise InputError(table.name, None, "there is no price column; name one `price`")
    if columns.repeated:
        problem = f"two columns are named {columns.repeated[0]!r}; rename one"
        raise InputError(table.name, None, problem)
    fields = [name for name, sources in _SOURCES.items() if columns.titles.keys() & sources]
    contents = FileContents(["name", "price", *fields])
    rows = _resolve_variants([(line, columns.read(row)) for line, row in table.rows])
    parser = _RowParser(columns, table.separator, currency)
    seen: dict[str, tuple[int, StockedProduct | None]] = {}
    unpublished = 0
    for line, row in rows:
        try:
            if (parsed := parser.parse(row)) is None:
                unpublished += 1
                continue
            first_line, first = seen.setdefault(id := parsed.product.product_id, (line, parsed))
            if first != parsed:
                raise _BadRow("sku", f"line {first_line} also has the id {id!r}; change one")
            if first_line == line:
                contents.products.append(parsed)
        except _BadRow as error:
            field, problem = error.args
            contents.problems.append(f"line {line}, {columns.titles.get(field, field)}: {problem}")
    if columns.ignored:
        contents.notes.append(f"ignoring the columns {', '.join(columns.ignored)}")
    if unpublished:
        contents.notes.append(f"unpublished products left out: {unpublished:,}")
    if parser.has_assumed_currency:
        contents.notes.append("prices without a currency are in USD; pass --currency to change it")
    return contents


def _resolve_variants(rows: list[tuple[int, Row]]) -> list[tuple[int, Row]]:
    """Complete the variants' rows, and drop the rows that are not products themselves."""
    firsts: dict[str, Row] = {}
    for _, row in rows:
        if row.get("type") == "variable":
            row["group"] = row.get("sku") or row.get("id", "")
            firsts |= {row["group"]: row, f"id:{row.get('id')}": row}
    resolved = []
    for line, row in rows:
        is_extra_picture = row.keys() == {"group", "picture"} or row.keys() == {"group"}
        if is_extra_picture or row.get("type") in ("variable", "grouped"):
            continue
        if "group" in row:
            first = firsts.setdefault(row["group"], row)
            inherited = {key: text for key, text in first.items() if _INHERITED.fullmatch(key)}
            row = inherited | row | {"group": first["group"]}
        resolved.append((line, row))
    sizes = Counter(row.get("group") for _, row in resolved)
    for _, row in resolved:
        if sizes[row.get("group")] > 1 and "group" in row:
            row["is variant"] = "true"
    return resolved


class _RowParser:
    def __init__(self, columns: Columns, separator: str, currency: str | None) -> None:
        self._columns, self._separator, self._currency = columns, separator, currency
        self.has_assumed_currency = False

    def parse(self, row: Row) -> StockedProduct | None:
        """Return None for an unpublished product. Raises _BadRow."""
        is_draft = row.get("status", "").lower() in ("draft", "archived", "inactive")
        if is_draft or _parse_cell(row, "published", cells.parse_flag) is False:
            return None
        name = " ".join(row.get(self._name_field, "").split())
        if not name:
            raise _BadRow(self._name_field, "the name is empty")
        attributes = _read_attributes(row)
        options = list(attributes.values()) if "is variant" in row else []
        unit = self._columns.units.get("weight", "")
        product = catalog_pb2.Product(
            product_id=_derive_id(row, name, list(attributes.values())),
            name=_name_variant(name, options),
            description=cells.strip_markup(row.get("description", "")),
            picture=re.split(r",\s*(?=https?:|/)|\|", row.get("picture", ""))[0],
            price=self._parse_price(row),
            categories=cells.parse_categories(_read_categories(row)),
            featured=_parse_cell(row, "featured", cells.parse_flag) or False,
            brand=row.get("brand", ""),
            attributes=attributes,
            weight_grams=_parse_cell(row, "weight", cells.parse_weight, unit, self._separator) or 0,
            group_id=(_parse_cell(row, "group", cells.parse_id) or "")
            if "is variant" in row
            else "",
        )
        try:
            check_product(from_proto(product))
        except ShopError as error:
            raise _BadRow("product", str(error)) from None
        return StockedProduct(
            product, _parse_cell(row, "stock", cells.parse_stock, self._separator)
        )

    @property
    def _name_field(self) -> str:
        return "name" if "name" in self._columns.titles else "description"

    def _parse_price(self, row: Row) -> common_pb2.Money:
        is_on_sale = "sale price" in row and "sale period" not in row
        field = "sale price" if is_on_sale else "price"
        if field not in row:
            raise _BadRow(field, "the price is empty")
        unit = self._columns.units.get("price", "")
        in_title = {"currency": unit} if len(unit) in (1, 3) and unit != "net" else {}
        currency = _parse_cell(in_title | row, "currency", cells.parse_currency) or self._currency
        if currency is None and not re.search(r"[^\d\s.,']", row[field]):
            self.has_assumed_currency = True
        price = _parse_cell(row, field, cells.parse_price, currency or "USD", self._separator)
        assert price is not None, "the cell is filled"
        return as_message(price)


def _parse_cell(row: Row, field: str, parse: Callable[..., T], *arguments: str) -> T | None:
    try:
        return parse(row[field], *arguments) if field in row else None
    except ValueError as error:
        raise _BadRow(field, str(error)) from None


def _derive_id(row: Row, name: str, options: list[str]) -> str:
    for field in ("sku", "id"):
        if id := _parse_cell(row, field, cells.parse_id):
            return id
    return cells.parse_id(" ".join([row.get("group", name), *options]).lower())


def _name_variant(name: str, options: list[str]) -> str:
    """Carts and orders show only the name, so it must tell variants apart."""
    if all(re.search(rf"(?<!\w){re.escape(each)}(?!\w)", name) for each in options):
        return name
    return f"{name} ({', '.join(options)})"


def _read_attributes(row: Row) -> dict[str, str]:
    attributes = {name: row[name] for name in _ATTRIBUTES if name in row}
    for key in sorted(row):
        if key.startswith("option ") and key.endswith(" name"):
            value = row.get(key.removesuffix("name") + "value", "")
            if value not in ("", "Default Title"):
                attributes[row[key].lower()] = value
    return attributes


def _read_categories(row: Row) -> str:
    """Shopify's Type is a category; WooCommerce's is not."""
    kind = row.get("type", "")
    return row.get("categories") or ("" if _WOOCOMMERCE_TYPE.fullmatch(kind) else kind)
