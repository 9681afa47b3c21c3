"""Resolve a file's rows one family at a time: the rows that refer to each other.

A variant may be anywhere in the file, also before its parent. Only one family is in memory at once.
"""

import pickle
from collections import Counter
from collections.abc import Iterable, Iterator

from dynamo_shop.tools.importer import cells
from dynamo_shop.tools.importer.columns import Columns
from dynamo_shop.tools.importer.counts import INVENTORY_FIELDS, identify_variant, resolve_counts
from dynamo_shop.tools.importer.limits import check_held
from dynamo_shop.tools.importer.platforms import generic, magento, prestashop, shopify, woocommerce
from dynamo_shop.tools.importer.rows import Row
from dynamo_shop.tools.importer.spools import Spool, SpooledDict, open_scratch

_SCHEMA = """
CREATE TABLE links (name TEXT, at INTEGER, PRIMARY KEY (name, at)) WITHOUT ROWID;
CREATE TABLE resolved (at INTEGER PRIMARY KEY, rows);
"""


class RowFamilies:
    def __init__(self, file: str, columns: Columns, separator: str) -> None:
        self._file, self._columns, self._separator = file, columns, separator
        self._rows = Spool[tuple[int, dict[str, str], list[str]]]()
        self._database = open_scratch(self, _SCHEMA)

    def add(self, row: Row) -> None:
        """Rows that have a link in common belong to one family."""
        # WooCommerce may be recognized only after the last row. Its links include the generic ones.
        is_magento = self._columns.platform == "magento"
        links = magento.list_links(row) if is_magento else woocommerce.list_links(row)
        if "location" in row.cells and not links:
            links = [identify_variant(row)]
        for name in links:
            self._database.execute("REPLACE INTO links VALUES (?, ?)", (name, len(self._rows)))
        self._rows.append((row.line, row.cells, links))

    def list_cells(self) -> Iterator[dict[str, str]]:
        return (fields for _, fields, _ in self._rows)

    def resolve(self) -> Iterator[Row]:
        """Yield a complete row per product or variant, in the file's order. Raises InputError."""
        if self._columns.platform != "shopify":
            yield from self._list_resolved()
            return
        uses = SpooledDict[int]()
        for row in self._list_resolved():
            if "sku" in row.cells and not row.left_out:
                uses[row.cells["sku"]] = uses.get(row.cells["sku"], 0) + 1
        for row in self._list_resolved():
            row.shares_sku = uses.get(row.cells.get("sku", ""), 0) > 1
            yield row

    def _list_resolved(self) -> Iterator[Row]:
        query = "SELECT rows FROM resolved WHERE at = ?"
        for at, (line, fields, links) in enumerate(self._rows):
            if not links:
                yield from _resolve_rows(self._columns, [Row(line, fields)], self._separator)
                continue
            if not (found := self._database.execute(query, (at,)).fetchone()):
                self._resolve_family(links)
                found = self._database.execute(query, (at,)).fetchone()
            yield from pickle.loads(found[0])

    def _resolve_family(self, links: Iterable[str]) -> None:
        family, waiting, seen, chars = dict[int, Row](), set(links), set[str](), 0
        while waiting:
            seen.add(name := waiting.pop())
            for (at,) in self._database.execute("SELECT at FROM links WHERE name = ?", (name,)):
                if at not in family:
                    line, fields, more = self._rows[at]
                    family[at] = Row(line, fields, place=at)
                    waiting.update(each for each in more if each not in seen)
                    chars += sum(map(len, fields.values()))
                    check_held(self._file, line, len(family), chars, "a group of variants")
        resolved = _resolve_rows(
            self._columns, [family[at] for at in sorted(family)], self._separator
        )
        sizes = Counter(row.cells.get("group") for row in resolved)
        by_place: dict[int, list[Row]] = {at: [] for at in family}
        for row in resolved:
            row.is_alone = sizes[row.cells.get("group")] == 1
            row.is_variant = "group" in row.cells and bool(row.options or not row.is_alone)
            by_place[row.place].append(row)
        pickled = ((at, pickle.dumps(rows)) for at, rows in by_place.items())
        self._database.executemany("INSERT INTO resolved VALUES (?, ?)", pickled)


def _resolve_rows(columns: Columns, rows: list[Row], separator: str) -> list[Row]:
    if not columns.titles.keys().isdisjoint(INVENTORY_FIELDS):
        rows = resolve_counts(rows, separator)
    for row in rows:
        for field in ("picture", "more pictures"):
            if field in row.cells:
                row.pictures += cells.parse_pictures(row.cells[field])
    match columns.platform:
        case "shopify":
            return shopify.resolve_rows(rows, "tracker" in columns.titles)
        case "woocommerce":
            return woocommerce.resolve_rows(rows)
        case "magento":
            return magento.resolve_rows(rows)
        case "prestashop":
            return prestashop.resolve_rows(rows)
    resolved = generic.resolve_rows(rows)
    if columns.is_export:
        generic.keep_names(resolved)
    return resolved
