"""Read a merchant's file, which has one row per product or variant."""

import re
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace

from dynamo.inputs.errors import InputError
from dynamo.inputs.tables import InputTable
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.money import as_message
from dynamo_shop.services.catalog.logic import check_product
from dynamo_shop.services.catalog.messages import from_proto
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import Columns
from dynamo_shop.tools.importer.contents import FileContents, ReadOptions, StockedProduct
from dynamo_shop.tools.importer.families import RowFamilies
from dynamo_shop.tools.importer.platforms import woocommerce
from dynamo_shop.tools.importer.prices import PriceParser, Prices
from dynamo_shop.tools.importer.rows import BadRow, Row
from dynamo_shop.tools.importer.spools import Spool, SpooledDict

SHOWN_LINES = 10
_SOURCES = {
    "description": ("description",),
    "picture": ("picture", "variant picture"),
    "categories": ("categories", "type"),
    "brand": ("brand",),
    "weight_grams": ("weight",),
    "featured": ("featured",),
    "group_id": ("group", "variations"),
    "attributes": (
        "option 1 name",
        "color",
        "size",
        "material",
        "variations",
        "more attributes",
        "features",
    ),
}
"""The optional product fields, and the columns that set them."""


def read_products(table: InputTable, currency: str | None, options: ReadOptions) -> FileContents:
    """`currency` applies to prices that name none. Raises InputError for an unusable header."""
    try:
        columns = Columns(table.columns, options)
    except ValueError as error:
        raise InputError(table.name, None, str(error)) from None
    rows, types = RowFamilies(table.name, columns), set[str]()
    for line, read in table.rows:
        rows.add(row := Row(line, columns.read(read)))
        if not columns.platform and "type" in row.cells:
            kinds = woocommerce.read_types(row)[:1]
            types.update(kind if kind in woocommerce.TYPES else "other" for kind in kinds)
    if "variable" in types or (types and "other" not in types):
        columns.platform = "woocommerce"
    return _ProductBuilder(columns, rows, table.separator, currency, options).build()


class _ProductBuilder:
    def __init__(
        self,
        columns: Columns,
        rows: RowFamilies,
        separator: str,
        currency: str | None,
        options: ReadOptions,
    ) -> None:
        self._columns, self._separator, self._currency = columns, separator, currency
        self._options = options
        self._prices = PriceParser(columns, rows.list_cells(), separator, options)
        self._rows = rows
        self._name_field = "name" if "name" in columns.titles else "description"
        self._noted: defaultdict[str, list[int]] = defaultdict(list)
        """The first lines to which each note applies, and the last one."""
        self._note_counts = Counter[str]()

    def build(self) -> FileContents:
        titles = self._columns.titles
        fields = [name for name, sources in _SOURCES.items() if titles.keys() & sources]
        contents = FileContents(["name", "price", *fields])
        seen = SpooledDict[tuple[int, int]]()  # the line and the index of each id
        withdrawn, invalid, problems = (SpooledDict[None]() for _ in range(3))
        for row in self._options.progress.track("products checked", self._rows.resolve()):
            if row.left_out:
                self._note(f"left out ({row.left_out})", row)
                withdrawn.update(dict.fromkeys(self._list_ids(row)))
                continue
            try:
                parsed, prices = self._parse(row)
                id = parsed.product.product_id
                if (first := seen.get(id)) is None:
                    seen[id] = row.line, len(contents.products)
                    self._add(contents, row, parsed, prices)
                    if row.id_suffix:
                        withdrawn.update(dict.fromkeys(self._list_ids(row)))
                    continue
                changes = contents.price_changes.get(id, ())
                if (contents.products[first[1]], changes) != (parsed, prices.changes):
                    raise BadRow("sku", f"line {first[0]} also has the id {id!r}; change one")
            except BadRow as error:
                field, problem = error.args
                problems[f"line {row.line}, {titles.get(field, field)}: {problem}"] = None
                invalid.update(dict.fromkeys(self._list_ids(row)))
        for indexes in contents.stock_pools.values():
            _divide_stock(contents.products, indexes)
        for problem in problems:
            contents.problems.append(problem)
        for id in withdrawn:
            if id not in seen and id not in invalid:
                contents.withdrawn.append(id)
        contents.notes = self._write_notes(contents)
        return contents

    def _add(
        self, contents: FileContents, row: Row, parsed: StockedProduct, prices: Prices
    ) -> None:
        id, pools = parsed.product.product_id, contents.stock_pools
        if row.stock_pool:
            pools[row.stock_pool] = [*pools.get(row.stock_pool, ()), len(contents.products)]
        if row.pictures:
            contents.galleries[id] = self._list_pictures(row)
        if prices.changes:
            contents.price_changes[id] = prices.changes
        contents.add(parsed)

    def _parse(self, row: Row) -> tuple[StockedProduct, Prices]:
        """Raises BadRow."""
        if row.problem:
            raise row.problem
        if not (name := self._read_name(row)):
            raise BadRow(self._name_field, "the name is empty")
        id, prices = self._derive_id(row), self._prices.parse(row, self._currency)
        product = catalog_pb2.Product(
            product_id=id,
            name=_name_variant(name, list(row.options.values()) if row.is_variant else []),
            description=cells.strip_markup(row.cells.get("description", "")),
            picture=next(iter(self._list_pictures(row)), ""),
            price=as_message(prices.current),
            regular_price=prices.regular and as_message(prices.regular),
            categories=cells.parse_categories(row.cells.get("categories", "")),
            featured=row.parse("featured", cells.parse_flag) or False,
            brand=row.cells.get("brand", ""),
            attributes=row.attributes | row.options,
            weight_grams=self._parse_weight(row),
            group_id=(row.parse("group", cells.parse_id) or "") if row.is_variant else "",
        )
        try:
            check_product(from_proto(product))
        except ShopError as error:
            raise BadRow("product", str(error)) from None
        stock = row.parse("stock", cells.parse_stock, self._separator)
        if row.stock_pool and stock:
            self._note("variants cannot share stock, so it is divided among them", row)
        if row.read_word("backorders") in ("1", "2", "true", "notify", "continue"):
            self._note("the shop takes no back orders, so sales stop at zero stock", row)
        return StockedProduct(product, stock), prices

    def _read_name(self, row: Row) -> str:
        return " ".join(row.cells.get(self._name_field, "").split())

    def _derive_id(self, row: Row) -> str:
        id = row.parse("sku", cells.parse_id) or row.parse("id", cells.parse_id)
        if not id:
            words = [row.cells.get("group", self._read_name(row)), *row.options.values()]
            return cells.parse_id(" ".join(words).lower())
        return cells.parse_id(f"{id} {row.id_suffix.lower()}".strip()) if row.shares_sku else id

    def _list_ids(self, row: Row) -> list[str]:
        """Return the ids that an earlier import may have given to the row."""
        try:
            return [self._derive_id(replace(row, shares_sku=each)) for each in (False, True)]
        except (BadRow, ValueError):
            return []

    def _parse_weight(self, row: Row) -> int:
        unit = self._columns.units.get("weight") or row.cells.get("weight unit", "")
        return row.parse("weight", cells.parse_weight, unit, self._separator) or 0

    def _list_pictures(self, row: Row) -> list[str]:
        base = self._options.image_base.rstrip("/")
        urls = [
            f"{base}/{url.lstrip('/')}" if base and "://" not in url else url
            for url in dict.fromkeys(row.pictures)
        ]
        if urls and not self._options.fetches_images:
            if len(urls) > 1:
                self._note("only the first image is linked; --fetch-images copies all", row)
            if not urls[0].startswith(("https://", "/media/")):
                self._note("pages link only https images; see --image-base and --fetch-images", row)
        return urls

    def _note(self, note: str, row: Row) -> None:
        if (lines := self._noted[note])[-1:] != [row.line]:
            lines[SHOWN_LINES:] = [row.line]
            self._note_counts[note] += 1

    def _write_notes(self, contents: FileContents) -> list[str]:
        notes = list(self._columns.notes)
        for note, lines in self._noted.items():
            shown = ", ".join(map(str, lines[:SHOWN_LINES]))
            hidden = self._note_counts[note] - SHOWN_LINES
            more = f" and {hidden:,} more" if hidden > 0 else ""
            notes.append(f"line{'s' * (len(lines) > 1)} {shown}{more}: {note}")
        if self._prices.has_assumed_currency:
            code = self._options.shop_currency or "USD"
            notes.append(f"prices without a currency are in {code}; pass --currency to change it")
        if contents.price_changes and not self._options.timezone:
            notes.append("sale dates without an offset are in UTC; pass --timezone to change it")
        return notes


def _divide_stock(products: Spool[StockedProduct], indexes: Sequence[int]) -> None:
    """Split shared units evenly, so that the variants together never sell more than exist."""
    if (units := products[indexes[0]].stock) is not None:
        share, rest = divmod(units, len(indexes))
        for rank, index in enumerate(indexes):
            products[index] = products[index]._replace(stock=share + (rank < rest))


def _name_variant(name: str, options: list[str]) -> str:
    """Carts and orders show only the name, so it must tell variants apart."""
    if all(re.search(rf"(?<!\w){re.escape(each)}(?!\w)", name) for each in options):
        return name
    stem, _, suffix = name.rpartition(" - ")
    if stem and set(suffix.split(", ")) <= set(options):  # WooCommerce has appended some of them
        name = stem
    return f"{name} ({', '.join(options)})"
