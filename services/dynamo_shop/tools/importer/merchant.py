"""Read a merchant's file, which has one row per product or variant."""

import unicodedata
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.tables import InputTable
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.errors import ShopError
from dynamo_shop.domain.money import as_message
from dynamo_shop.services.catalog.logic import check_product
from dynamo_shop.services.catalog.messages import from_proto
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import Columns
from dynamo_shop.tools.importer.contents import FileContents, Origin, StockedProduct
from dynamo_shop.tools.importer.drafts import HASHES_MAX, derive_draft_id, hash_cells
from dynamo_shop.tools.importer.families import RowFamilies
from dynamo_shop.tools.importer.names import derive_unkeyed_id, name_variant
from dynamo_shop.tools.importer.notes import LineNotes
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.platforms import woocommerce
from dynamo_shop.tools.importer.price_notes import (
    FREE_WARNING,
    check_chargeable,
    list_rounding_notes,
    name_amount,
)
from dynamo_shop.tools.importer.prices import PriceParser
from dynamo_shop.tools.importer.rows import NO_VARIANTS, BadRow, Row
from dynamo_shop.tools.importer.spools import Spool, SpooledDict

SKU_CHARS = 200
"""Longer SKUs are told apart by the hash in their ids."""


def read_products(table: InputTable, currency: str | None, options: ReadOptions) -> FileContents:
    """`currency` applies to prices that name none. Raises InputError for an unusable header."""
    try:
        columns = Columns(table.columns, options)
    except ValueError as error:
        raise InputError(table.name, None, str(error)) from None
    rows, types, notes = RowFamilies(table.name, columns, table.separator), set[str](), LineNotes()
    for line, read in table.rows:
        row = Row(line, columns.read(read))
        rows.add(row)
        for warning in columns.list_warnings(read):
            notes.add(warning, line)
        if not columns.platform and "type" in row.cells:
            kinds = woocommerce.read_types(row)[:1]
            types.update(kind if kind in woocommerce.TYPES else "other" for kind in kinds)
    if "variable" in types or (types and "other" not in types):
        columns.platform = "woocommerce"
    columns.notes += notes.render()
    return _ProductBuilder(columns, rows, table.separator, currency, options).build()


def check_row_product(product: catalog_pb2.Product) -> None:
    """Raise BadRow if the catalog would refuse the product."""
    try:
        check_product(from_proto(product))
    except ShopError as error:
        raise BadRow("product", str(error)) from None


class _ProductBuilder:
    def __init__(
        self,
        columns: Columns,
        rows: RowFamilies,
        separator: str,
        currency: str | None,
        options: ReadOptions,
    ) -> None:
        self._columns, self._separator, self._options = columns, separator, options
        self._prices = PriceParser(columns, rows.list_cells(), separator, currency, options)
        self._rows, self._notes = rows, LineNotes()
        self._contents = FileContents(columns, self._prices, options, columns.list_parts())
        self._indexes = SpooledDict[int]()
        """By id, the index in the contents' products."""

    def build(self) -> FileContents:
        contents, withdrawn = self._contents, Spool[Origin]()
        invalid, problems = SpooledDict[None](), SpooledDict[None]()
        for row in self._options.progress.track("products checked", self._rows.resolve()):
            contents.has_local_dates |= self._prices.has_local_date(row)
            if row.parent_sku:
                field = "kind" if self._columns.platform == "magento" else "type"
                contents.non_products[cells.spell_id(row.parent_sku)] = (field,)
            try:
                if row.left_out:
                    withdrawn.append(self._leave_out(row))
                    continue
                self._add(row)
                if row.shares_sku:
                    withdrawn.append(self._trace(replace(row, shares_sku=False, id_suffix="")))
            except BadRow as error:
                problems[self._columns.describe(row.line, error)] = None
                with suppress(BadRow):
                    for each in (False, True):
                        invalid[self._derive_id(replace(row, shares_sku=each))] = None
        for indexes in contents.stock_pools.values():
            _divide_stock(contents.products, indexes)
        for problem in problems:
            contents.problems.append(problem)
        for origin in withdrawn:
            if origin.id not in invalid:
                self._describe_draft(origin)
                self._withdraw(origin)
        contents.notes = self._write_notes(contents)
        return contents

    def _add(self, row: Row) -> None:
        """Raises BadRow."""
        contents, pools = self._contents, self._contents.stock_pools
        parsed, origin = self._parse(row), self._trace(row)
        id = parsed.product.product_id = self._find_place(origin)
        changes = self._prices.list_changes(row) if parsed.product.HasField("price") else ()
        if (at := self._indexes.get(id)) is not None:
            first = contents.origins[id].row
            is_same = (contents.products[at], contents.price_changes.get(id, ())) == (
                parsed,
                changes,
            )
            if not is_same or not (parsed.product.HasField("price") or first.cells == row.cells):
                raise BadRow("sku", f"line {first.line} also has the id {id!r}; change one")
            return
        self._indexes[id] = len(contents.products)
        if row.stock_pool:
            pools[row.stock_pool] = [*pools.get(row.stock_pool, ()), len(contents.products)]
        if row.pictures:
            contents.galleries[id] = self._list_pictures(row)
        if changes:
            contents.price_changes[id] = changes
        contents.add(parsed, origin)

    def _find_place(self, origin: Origin) -> str:
        """Return the id under which the contents have the row. The shop may know a better one."""
        earlier = self._contents.origins.get(origin.id)
        is_other = earlier and earlier.sku and origin.sku not in ("", earlier.sku)
        return cells.distinguish_id(origin.id, origin.sku) if is_other else origin.id

    def _leave_out(self, row: Row) -> Origin:
        """Raises BadRow."""
        may_be_variant = self._columns.platform == "magento" and row.left_out == "hidden"
        may_be_variant &= not row.has_parent
        exception = ", unless it is a variant in the shop" * may_be_variant
        self._note(f"left out ({row.left_out}){exception}", row)
        if not (origin := self._trace(row)).id:
            raise BadRow("sku", "the row has neither a SKU nor a name")
        if may_be_variant or row.left_out == woocommerce.OVERRIDDEN:
            try:
                update = self._parse(replace(row, stock_pool=""))
                return origin._replace(
                    update=update._replace(stock=None) if row.stock_pool else update
                )
            except BadRow as error:
                return origin._replace(update=error)
        return origin

    def _describe_draft(self, origin: Origin) -> None:
        """Keep what tells the row from a product's if a later file lacks its SKU or its handle."""
        row, contents = origin.row, self._contents
        if row.left_out in ("", NO_VARIANTS) or origin.update:
            return
        if id := derive_draft_id(self._columns.read_name(row)):
            contents.non_products[id] = row.left_out_by
        id = self._find_place(origin)
        if origin.other_id and id in self._indexes:
            own = hash_cells(row) - hash_cells(contents.origins[id].row)
            contents.draft_cells[id] = sorted({*own, *contents.draft_cells.get(id, ())})[
                :HASHES_MAX
            ]

    def _withdraw(self, origin: Origin) -> None:
        """Rows that have one SKU on Shopify may also be known by their longer ids."""
        for id in filter(None, (self._find_place(origin), origin.other_id)):
            if id not in self._contents.origins:
                self._contents.origins[id] = origin
                self._contents.withdrawn.append(id)
                return
        row, other = origin.row, self._contents.origins.get(self._find_place(origin))
        if other and row.left_out and origin.sku and not (other.row.left_out or origin.other_id):
            error = BadRow("sku", f"line {other.row.line} sells this SKU; remove one of the rows")
            self._contents.problems.append(self._columns.describe(row.line, error))

    def _parse(self, row: Row) -> StockedProduct:
        """Return the row as a new product, which may lack a name or a price. Raises BadRow."""
        if row.problem:
            raise row.problem
        columns, name = self._columns, self._columns.read_name(row)
        if not name and "group" not in row.cells:
            if "name" in columns.titles:
                raise BadRow("name", "the name is empty")
            if not row.cells.keys() & {"sku", "id"}:
                raise BadRow("sku", "the row has neither a SKU nor a name")
        product = catalog_pb2.Product(
            product_id=self._derive_id(row),
            name=name and name_variant(name, [*row.options.values()] if row.is_variant else []),
            description=cells.strip_markup(row.cells.get("description", "")),
            picture=next(iter(self._list_pictures(row)), ""),
            categories=cells.parse_categories(row.cells.get("categories", "")),
            featured=row.parse("featured", cells.parse_flag) or False,
            brand=row.cells.get("brand", ""),
            attributes=row.attributes | row.options,
            weight_grams=self._parse_weight(row),
            group_id=(row.parse("group", cells.parse_id) or "") if row.is_variant else "",
        )
        if "price" in columns.titles and (name or "price" in row.cells):
            prices = self._prices.parse(row)
            product.price.CopyFrom(as_message(prices.current))
            sku = row.cells.get("sku", product.product_id)
            if not prices.current.nanos:
                self._notes.add(FREE_WARNING, row.line, name_amount(sku, prices.current))
            if not columns.is_export:  # the planner knows whether an export's price was edited
                check_chargeable(prices)
            for note, detail in list_rounding_notes(sku, prices):
                self._notes.add(note, row.line, detail)
            if prices.regular:
                product.regular_price.CopyFrom(as_message(prices.regular))
        if name and "price" in columns.titles:
            check_row_product(product)
        stock = row.parse("stock", cells.parse_stock, self._separator)
        columns.check_supported(row)
        if row.stock_pool and stock:
            self._note("variants cannot share stock, so it is divided among them", row)
        if row.read_word("backorders") in ("1", "2", "true", "notify", "continue"):
            self._note("the shop takes no back orders, so sales stop at zero stock", row)
        return StockedProduct(product, stock)

    def _trace(self, row: Row) -> Origin:
        """Raises BadRow."""
        sku = (row.cells.get("sku") or row.cells.get("id", "")).lstrip("'")[:SKU_CHARS]
        sku = unicodedata.normalize("NFC", sku)
        has_two_ids = row.id_suffix and self._columns.platform == "shopify"
        other_id = has_two_ids and self._derive_id(replace(row, shares_sku=not row.shares_sku))
        return Origin(row, sku, self._derive_id(row), other_id or "")

    def _derive_id(self, row: Row) -> str:
        id = row.parse("sku", cells.parse_id) or row.parse("id", cells.parse_id)
        if not id:
            return derive_unkeyed_id(row, self._columns.read_name(row))
        return cells.spell_id(f"{id} {row.id_suffix.lower()}".strip()) if row.shares_sku else id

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
            if not urls[0].startswith(("https://", "/media/", "/static/img/products/")):
                self._note("pages link only https images; see --image-base and --fetch-images", row)
        return urls

    def _note(self, note: str, row: Row) -> None:
        self._notes.add(note, row.line)

    def _write_notes(self, contents: FileContents) -> list[str]:
        notes = [*self._columns.notes, *self._notes.render()]
        if "price" not in self._columns.titles:
            notes.append("there is no price column, so the file only updates existing products")
        if self._prices.has_assumed_currency:
            code = self._options.shop_currency or "USD"
            notes.append(f"prices without a currency are in {code}; pass --currency to change it")
        if contents.price_changes and contents.has_local_dates and not self._options.timezone:
            assumed = f"sale dates without an offset are in {self._options.shop_time_zone}"
            notes.append(f"{assumed}; pass --timezone to change it")
        return notes


def _divide_stock(products: Spool[StockedProduct], indexes: Sequence[int]) -> None:
    """Split shared units evenly, so that the variants together never sell more than exist."""
    if (units := products[indexes[0]].stock) is not None:
        share, rest = divmod(units, len(indexes))
        for rank, index in enumerate(indexes):
            products[index] = products[index]._replace(stock=share + (rank < rest))
