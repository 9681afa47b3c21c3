"""Apply a row to a product that the shop has.

Invariant: what the row does not state stays as it is. A cell states nothing if its meaning depends
on a column or a row that the file lacks (design/shop.md#imports).
"""

import re
import zlib
from typing import NamedTuple

from dynamo_protos.shop.catalog_pb2 import Product, StoredProduct
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.products.categories import drop_paths, fold_category
from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import SOURCES, name_column
from dynamo_shop.tools.importer.contents import FileContents
from dynamo_shop.tools.importer.counts import COUNTS
from dynamo_shop.tools.importer.exported import (
    AMOUNTS,
    is_unedited,
    list_options,
    render_cells,
)
from dynamo_shop.tools.importer.names import find_option, name_variant, strip_options
from dynamo_shop.tools.importer.notes import LineNotes
from dynamo_shop.tools.importer.platforms import magento, woocommerce
from dynamo_shop.tools.importer.price_notes import describe_sale
from dynamo_shop.tools.importer.prices import PERIOD, Prices, read_prices
from dynamo_shop.tools.importer.records import ImportRecord
from dynamo_shop.tools.importer.rows import PARENT_ROW, BadRow, Row
from dynamo_shop.tools.importer.statuses import FLAGS
from dynamo_shop.tools.importer.unrecorded import SALE_WARNING, is_whole_row, list_fallback_risks

_PLAIN_PARTS = ("description", "picture", "categories", "brand", "weight_grams", "featured")
_MAGENTO_KINDS = ("simple", "configurable", "virtual", "downloadable")
_STATUSES = {"status", "published", *FLAGS}


class Update(NamedTuple):
    product: Product
    changes: tuple[tuple[int, Money], ...]
    """The future prices."""


class RowContext:
    """A row, and what its file has of the columns and rows that an earlier import saw."""

    def __init__(
        self, contents: FileContents, row: Row, record: ImportRecord, notes: LineNotes
    ) -> None:
        self._contents, self._columns = contents, contents.columns
        self._row, self._record, self._notes = row, record, notes

    def may_publish(self, is_removed: bool) -> bool:
        """Return whether the row can put a product on sale that is not."""
        row, needed = self._row, self._record.left_out_by
        if needed:
            missing = [each for each in needed if not self._has(each)]
        else:
            missing = ["status"] * (is_removed and not row.cells.keys() & _STATUSES)
        if missing:
            is_empty = missing[0] in self._columns.titles
            needs = f"{'a value in ' * is_empty}the {_describe(missing[0])}"
            self._note(f"not sold, and stays so without {needs}")
        return not missing

    def states_stock(self) -> bool:
        count, *needed = self._record.overruled_stock or [""]
        missing = [each for each in needed if not self._has(each)]
        if missing and self._row.cells.get("stock", "")[:40] == count:
            self._note(f"the stock stays, because the {_describe(missing[0])} overruled this count")
            return False
        return True

    def remember(self, parsed: Product, result: Product) -> ImportRecord:
        """Return the record of a row that was applied."""
        row, record, titles = self._row, self._record, self._columns.titles
        ranked = {
            part: own
            for part, own in self._columns.ranked.items()
            if len(own) > 1 and not {*own} < {*record.ranked.get(part, ())}
        }
        record = record._replace(
            left_out_by=(),
            left_out_with="",
            has_shared_sku=False,
            is_complete=record.is_complete or is_whole_row(self._contents, parsed, result),
            ranked={**record.ranked, **ranked},
        )
        if self._columns.attribute_fields and parsed.attributes == result.attributes:
            record = record._replace(attributes_key=self._hash_attribute_columns())
        if row.overruled_stock or (
            "stock" in row.cells and titles.keys() & COUNTS and self.states_stock()
        ):
            record = record._replace(overruled_stock=[each[:40] for each in row.overruled_stock])
        has_sales = titles.keys() & SOURCES["sale"] and not self._is_outranked("sale", False)
        if has_sales and titles.keys() & PERIOD[1:]:
            has_end = row.cells.keys() & PERIOD[1:]
            record = record._replace(ending_sale=self._list_sale_cells() if has_end else ())
        if "compare price" in row.cells or not result.HasField("regular_price"):
            is_compared = "compare price" in row.cells and result.HasField("regular_price")
            record = record._replace(has_compare_price=is_compared)
        return record

    def update(
        self, stored: StoredProduct, parsed: Product, first: Product | None, joins_group: bool
    ) -> Update:
        """`parsed` is the row as a new product, and `first` the stored product of `first_sku`.

        Raises BadRow.
        """
        old, new = stored.product, Product()
        new.CopyFrom(old)
        new.removed = False
        if "store view" in self._row.cells:
            self._note("a store view's row changes only the stock; add the default row")
            return Update(new, read_prices(stored).changes)
        unedited = self._list_unedited(stored)
        for part in _PLAIN_PARTS:
            if part in unedited and part in self._row.cells:
                continue
            if getattr(parsed, part) != getattr(old, part) and self._states(part, old, first):
                new.ClearField(part)  # type: ignore[arg-type]
                new.MergeFrom(Product(**{part: getattr(parsed, part)}))
        if not self._record.is_complete:
            for warning in list_fallback_risks(self._columns, old, new):
                self._note(warning)
        if "group" not in unedited:
            new.group_id = self._choose_group(old, parsed, joins_group)
        if "options" not in unedited or self._row.list_unnamed_options():
            self._update_attributes(new, parsed)
        if not {"name", "group"} <= unedited or new.attributes != old.attributes:
            new.name = self._choose_name(old, new, first)
        if parsed.media and self._states("picture", old, first):
            self._update_media(new, parsed)
        prices = read_prices(stored)
        if "price" not in unedited:
            prices = self._choose_prices(self._row.cells.get("sku", old.product_id), prices)
        new.price.CopyFrom(as_message(prices.current))
        new.ClearField("regular_price")
        if prices.regular:
            new.regular_price.CopyFrom(as_message(prices.regular))
        return Update(new, prices.changes)

    def _has(self, needed: str) -> bool:
        row = self._row
        if needed == PARENT_ROW:
            return row.has_parent
        if needed.endswith(" cell"):
            field = needed.removesuffix(" cell")
            is_from_other = field in row.copied and row.first_sku != self._record.left_out_with
            return (field in row.cells and not is_from_other) or row.has_parent
        is_empty_on_sale = needed not in _STATUSES or FLAGS.get(needed) is False
        return needed in (self._columns.titles if is_empty_on_sale else row.cells)

    def _list_unedited(self, stored: StoredProduct) -> set[str]:
        """Return the fields whose cells are as an export writes them; see exported.py."""
        if self._columns.platform:
            return set()
        row, exported = self._row, render_cells(stored, self._record)
        fields = {name for name in exported if is_unedited(name, row.cells, exported)}
        prices = self._columns.titles.keys() & {*AMOUNTS, *PERIOD}
        if not {"currency", *prices} <= fields:
            fields.discard("price")
        if self._contents.options.image_base:
            fields.discard("picture")
        if row.attributes | row.options == {
            name: text for _, name, text in list_options(stored.product)
        }:
            fields.add("options")
        return fields

    def _states(self, part: str, old: Product, first: Product | None) -> bool:
        row, platform = self._row, self._columns.platform
        is_filled = bool(row.pictures) if part == "picture" else SOURCES[part][0] in row.cells
        if part == "picture" and row.lacks_first_picture:
            return False
        if not is_filled:
            may_inherit = (old.group_id or platform == "shopify") and not row.has_parent
            if may_inherit or part not in self._contents.fields:
                return False
        elif first and part in row.copied and getattr(first, part) != getattr(old, part):
            return False  # in a complete file, another row comes first
        return not (self._is_same_otherwise(part, old) or self._is_outranked(part, is_filled))

    def _is_same_otherwise(self, part: str, old: Product) -> bool:
        """Return whether the cell yields the stored value on a platform, or with `--image-base`."""
        text = self._row.cells.get(part, "")
        if part == "picture":
            path = next(iter(self._row.pictures), "://")
            is_bare = "://" not in path and not self._contents.options.image_base
            return is_bare and old.picture.endswith(f"/{path.lstrip('/')}")
        if part == "categories" and cells.parse_categories(text) == [
            *map(fold_category, old.categories)
        ]:
            return True
        if self._columns.platform or not text:
            return False
        if part == "categories":
            texts = magento.split_categories(text), cells.escape_category_path(text)
            readings = [*map(cells.parse_categories, texts)]
            # Earlier releases stored no paths. A cell with the same names adds them.
            own = drop_paths(cells.parse_categories(text))
            readings += [names for names in map(drop_paths, readings) if names != own]
            return text in _MAGENTO_KINDS or [*old.categories] in readings
        return bool(cells.strip_markup(woocommerce.unescape(part, text)) == getattr(old, part))

    def _is_outranked(self, part: str, is_filled: bool) -> bool:
        """Return whether the stored value may come from a column that the file lacks."""
        own, former = self._columns.ranked[part], list(self._record.ranked.get(part, ()))
        shared = [title for title in own if title in former]
        if not shared or (is_filled and own[0] not in former):
            return False
        stronger = former[: former.index(shared[-1])] if is_filled else former
        missing = [title for title in stronger if title not in own]
        if missing and is_filled:
            self._note(f"{shared[-1]} is not applied without the column {missing[0]}")
        return bool(missing)

    def _choose_group(self, old: Product, parsed: Product, joins_group: bool) -> str:
        row, titles, platform = self._row, self._columns.titles, self._columns.platform
        if "group" not in row.cells:
            return "" if "group" in titles and platform != "magento" else old.group_id
        is_post_id = re.fullmatch(r"id:\d+", row.cells["group"]) or (
            old.group_id and platform == "woocommerce" and row.has_parent and "sku" not in titles
        )
        return parsed.group_id if joins_group and not is_post_id else old.group_id

    def _hash_attribute_columns(self) -> int:
        row, columns = self._row, self._columns
        known = (columns.platform, columns.attribute_fields, row.has_parent)
        return zlib.crc32(repr((*known, bool(row.list_unnamed_options()))).encode())

    def _update_attributes(self, new: Product, parsed: Product) -> None:
        """Only the columns that have yielded all attributes can remove one."""
        for field, value in self._row.list_unnamed_options().items():
            if new.group_id and value not in new.attributes.values():
                raise BadRow(field, f"{value!r} is a new option; fill in its name too")
        spellings = {name.lower(): name for name in new.attributes}
        if self._columns.is_export:
            for number, (key, _, _) in enumerate(list_options(new), 1):
                if f"option {number} name" in self._columns.titles:
                    del new.attributes[key]
        elif self._record.attributes_key == self._hash_attribute_columns():
            new.attributes.clear()
        for name, text in parsed.attributes.items():
            new.attributes[spellings.get(name, name)] = text

    def _choose_name(self, old: Product, new: Product, first: Product | None) -> str:
        row, field = self._row, self._columns.name_field
        values = {*old.attributes.values(), *new.attributes.values()}
        values |= {*first.attributes.values()} if first else set()
        stem, name = strip_options(old.name, values), self._columns.read_name(row)
        if field == "description" and " ".join(old.description.split()) not in (old.name, stem):
            name = ""  # the product has a name of its own
        if not self._columns.platform and woocommerce.unescape("name", name) != name:
            spelled = strip_options(woocommerce.unescape("name", name), values)
            name = "" if spelled == stem else name
        if not new.group_id:
            return name or old.name
        if old.group_id and (
            name == stem
            or strip_options(name, values) in ("", stem)
            or not self._renames(stem, values, first)
        ):
            name = ""
        places = {key: find_option(old.name, text) for key, text in old.attributes.items()}
        named = sorted((key for key in places if places[key] >= 0), key=places.__getitem__)
        keys = list(dict.fromkeys([*named, *row.options]))
        is_same = all(old.attributes.get(key) == new.attributes.get(key) for key in keys)
        if old.group_id and is_same and not name:
            return old.name
        return name_variant(name or stem, [new.attributes[k] for k in keys if k in new.attributes])

    def _renames(self, stem: str, values: set[str], first: Product | None) -> bool:
        """A variant's own name may be an internal one, unless its row names its product."""
        row = self._row
        if first and self._columns.name_field in row.copied:
            return strip_options(first.name, values) == stem
        if "group" not in row.cells:
            needed = PARENT_ROW if self._columns.platform == "magento" else "group"
            self._note(f"a variant keeps its name without the {_describe(needed)}")
        return "group" in row.cells

    def _update_media(self, new: Product, parsed: Product) -> None:
        ids, former = ([each.media_id for each in p.media] for p in (parsed, new))
        if {*ids} < {*former} and ids[0] == former[0]:
            self._note("images that the row does not list stay; remove them in the editor")
        elif ids != former:
            del new.media[:]
            for id in ids:
                new.media.add(media_id=id, role="image", alt_text=new.name)

    def _list_sale_cells(self) -> list[str]:
        filled = self._row.cells
        return [f"{name}={filled[name][:40]}" for name in SOURCES["sale"] if name in filled]

    def _choose_prices(self, sku: str, old: Prices) -> Prices:
        row, record, stated = self._row, self._record, set(self._columns.titles)
        for part in ("price", "sale"):
            if self._is_outranked(part, bool(row.cells.keys() & SOURCES[part])):
                stated -= {*SOURCES[part]}
        if "price" not in row.cells and not self._columns.read_name(row):
            stated.discard("price")
        sale = {*self._list_sale_cells()}
        if sale and sale <= {*record.ending_sale} and not stated & {*PERIOD[1:]}:
            self._note("the sale keeps its dates, because the file has no column for its end")
            stated -= {*SOURCES["sale"], *PERIOD}
        if not (row.has_parent or row.cells.keys() & {"sku", "price", "compare price"}):
            stated.discard("compare price")  # the row may only add an image
        new = self._contents.prices.update(row, old, stated, record.has_compare_price)
        if "price" in stated and not stated & {*SOURCES["sale"], "compare price"} and new.has_sale:
            note = "the sale stays; a `sale price` column with an empty cell ends it"
            self._notes.add(note, row.line, describe_sale(sku, new))
        starts_sale = sale and new.has_sale and not old.has_sale
        if starts_sale and not record.is_complete and not stated & {*PERIOD[1:]}:
            self._note(SALE_WARNING)
        return new

    def _note(self, note: str) -> None:
        self._notes.add(note, self._row.line)


def _describe(needed: str) -> str:
    if needed == PARENT_ROW or needed.endswith(" cell"):
        return needed
    return f"column `{name_column(needed)}`"
