"""The column names of product files, and the platform that they reveal."""

import re
from collections.abc import Sequence
from typing import Any, NamedTuple

from dynamo.toolkit.inputs.tables import fold_name
from dynamo_shop.tools.importer.cells import escape_category_path
from dynamo_shop.tools.importer.counts import COUNTS
from dynamo_shop.tools.importer.guards import strip_guard
from dynamo_shop.tools.importer.ignored import IgnoredColumn, classify_ignored, flag_unitless_weight
from dynamo_shop.tools.importer.options import ReadOptions
from dynamo_shop.tools.importer.rows import BadRow, Row
from dynamo_shop.tools.importer.shelves import EXPORTED_STOCK
from dynamo_shop.tools.importer.statuses import FLAGS

EXPORTED_VERSION = "exported version"
_NAMES = {
    "sku": "sku,variant sku,product id,stock code,product code,item number,article number,"
    "artikelnummer,item id,code",
    "id": "id",
    "name": "name,title,product name,product title,item name,product,item,bezeichnung,name *",
    "description": "description,body (html),body,product description,short description,"
    "beschreibung,summary",
    "price": "price,variant price,regular price,unit price,retail price,selling price,preis",
    "net price": "price tax excluded,price (tax excl.)",
    "gross price": "price tax included,price (tax incl.)",
    "sale price": "sale price,special price",
    "compare price": "compare at price",
    "sale start": "date sale price starts,special price from date,special from date",
    "sale end": "date sale price ends,special price to date,special to date",
    "sale period": "sale price effective date",
    "currency": "currency,currency code",
    "stock": "stock,variant inventory qty,inventory quantity,quantity,qty,inventory,"
    "stock quantity,on hand,on hand (current),quantity on hand,qty on hand,bestand,"
    "quantity to sell on facebook",
    EXPORTED_STOCK: EXPORTED_STOCK,
    EXPORTED_VERSION: EXPORTED_VERSION,
    "new count": "on hand (new)",
    "available": "available,available (not editable),available quantity,quantity available,"
    "qty available,available stock",
    "committed": "committed,committed (not editable),committed quantity,allocated",
    "reserved": "reserved,reserved quantity,quantity reserved",
    "unavailable": "unavailable,unavailable (not editable)",
    "location": "location,warehouse",
    "in stock": "in stock?,is in stock,in stock,stock status",
    "availability": "availability",
    "backorders": "backorders allowed?,allow backorders,variant inventory policy,"
    "continue selling when out of stock",
    "categories": "categories,category,product category,product type,kategorie,"
    "google product category",
    "type": "type",
    "brand": "brand,brands,vendor,manufacturer,marke",
    "picture": "picture,image,images,image src,image url,image link,product image url,base image,"
    "variant image,variant image url",
    "more pictures": "additional image link,additional images",
    "weight": "weight grams,variant grams,grams,weight,weight value,shipping weight,product weight",
    "weight unit": "weight unit",
    "group": "group id,item group id,handle,url handle,parent",
    "published": "published,published on online store,product online,active (0/1)",
    "status": "status,product status,post status",
    **{name: f"{name},{name}?,is {name}" for name in FLAGS},
    "visibility": "visibility in catalog,visibility",
    "position": "position",
    "featured": "featured,is featured?",
    "color": "color,colour",
    "size": "size",
    "material": "material",
    "scent": "scent,fragrance",
    "flavor": "flavor,flavour",
}
OPTIONS = ("color", "size", "material", "scent", "flavor")
"""The options that have a column of their own. Others need numbered name and value columns."""
ALIASES = {field: names.split(",") for field, names in _NAMES.items()}
"""The first of a field's columns that is filled supplies its value. A price or a weight has only
its first column, because the others may differ in meaning or unit."""
EXPORT_TITLES = {
    field: ALIASES[field][0]
    for field in (
        *("sku", "name", "group", "status", "price", "currency", "stock", "sale price"),
        *("sale start", "sale end", "compare price", "description", "categories", "brand"),
        *("picture", "weight", "featured"),
    )
}
_PLATFORM_ALIASES = {
    "shopify": {
        "variant picture": ["variant image", "variant image url"],
        "picture position": ["image position"],
        "tracker": ["variant inventory tracker", "inventory tracker"],
        "gift card": ["gift card"],
        "compare price": ["variant compare at price", "compare-at price", "compare at price"],
    },
    "magento": {
        "kind": ["product type"],
        "store view": ["store view code"],
        "variations": ["configurable variations"],
        "more attributes": ["additional attributes"],
        "custom options": ["custom options"],
        "manages stock": ["manage stock"],
        "created": ["created at"],
        "updated": ["updated at"],
    },
    "prestashop": {
        "price per unit": ["unit price"],
        "reference": ["reference #", "reference"],
        "categories": ["categories (x,y,z...)"],
        "picture": ["image urls (x,y,z...)"],
        "discount": ["discount amount"],
        "discount percent": ["discount percent"],
        "sale start": ["discount from (yyyy-mm-dd)", "discount from"],
        "sale end": ["discount to (yyyy-mm-dd)", "discount to"],
        "tax rule": ["tax rules id", "tax rule id"],
        "orderable": ["available for order (0 = no, 1 = yes)"],
        "features": ["feature(name:value:position)", "feature (name:value:position:customized)"],
    },
}
"""Columns that only one platform has, or that mean something else there."""
_SIGNATURES = {
    "magento": ["attribute set code", "product online", "store view code"],
    "prestashop": ["name *", "active (0/1)", *ALIASES["net price"], *ALIASES["gross price"]],
    "shopify": ["handle", "url handle"],
    "woocommerce": ["visibility in catalog", "date sale price starts", "attribute 1 value(s)"],
}
_SHEET_SIGNS = {"price", "groupid", "status", "option1name", *OPTIONS}
"""WooCommerce has none of these columns. A sheet may have the same columns for a sale's dates."""
HEADERS = [
    *([name] for name in ALIASES["name"]),
    *(["description", price] for price in ALIASES["price"]),
    *([name] for name in (*ALIASES["sku"], "id", *_SIGNATURES["shopify"])),
    ["g:title"],
    ["g:id"],
]
SOURCES = {
    "description": ("description",),
    "picture": ("variant picture", "picture", "more pictures"),
    "categories": ("categories", "type", "kind"),
    "brand": ("brand", "more attributes"),
    "weight_grams": ("weight",),
    "featured": ("featured",),
    "price": ("price", "other prices", "price per unit"),
    "sale": ("sale price", "discount", "discount percent"),
}
"""The parts of a product, and the fields that can set each, in order of precedence."""
_COUNTS = ("count", "stockcount", "units")
"""Beside a price, these may be the size of a pack."""
_ATTRIBUTES = ("option", *OPTIONS, "variations", "more attributes", "features")

_CONTROL = re.compile(r"\x1b\[[0-9;]*m|[\x00-\x08\x0e-\x1f\x7f]")
_OPTION = re.compile(r"(?:option|attribute)(\d+)(name|value|value\(s\))")
_WITH_UNIT = re.compile(r"(.+?)(?:[(\[](.+)[)\]]|(?:in)?(kg|lbs?|oz|usd|eur|gbp|[$€£]))")
_MEASURES = ("price", "sale price", "weight")


class _Column(NamedTuple):
    rank: int
    place: int
    unit: str


class Columns:
    """Maps a file's header to fields. A title may end in a unit, as in `Weight (kg)`."""

    def __init__(self, titles: Sequence[str], options: ReadOptions) -> None:
        """Raises ValueError for a header that has no clear meaning."""
        names = [fold_name(title).removeprefix("g:") for title in titles]
        self.platform = next(
            (name for name, signs in _SIGNATURES.items() if {*map(fold_name, signs)} & {*names}), ""
        )
        self.is_export = {*map(fold_name, EXPORT_TITLES.values())} <= {*names}
        """Whether the file has every product column of the shop's own export."""
        is_sheet = not {"type", "parent", "visibilityincatalog", "attribute1value(s)"} & {*names}
        if self.platform == "woocommerce" and is_sheet and _SHEET_SIGNS & {*names}:
            self.platform = ""
        self.notes: list[str] = []
        self.tax = ""
        """`included` or `excluded`, if the price column says so."""
        found = self._match(titles, names)
        self._choose_price(found, titles, options.tax)
        if "price" not in found:
            if not found.keys() & {"sku", "id", "group"}:
                raise ValueError("there is no price column; name one `price`, or add `sku`")
            if counts := [_Column(0, at, "") for at, name in enumerate(names) if name in _COUNTS]:
                found.setdefault("stock", counts[:1])
        self._check_counts(found, names)
        for field in [each for each in found if each.startswith("option ")]:
            if field.replace("name", "value") not in found:
                del found[field]
        self.ranked = {
            part: [titles[each.place][:40] for field in fields for each in found.get(field, ())]
            for part, fields in SOURCES.items()
        }
        """The titles of the columns that can set each part, in order of precedence."""
        if self.platform == "shopify" and self.ranked["picture"]:  # the handle says whose they are
            self.ranked["picture"].insert(0, titles[found["group"][0].place])
        for field in found.keys() & _MEASURES:
            del found[field][1:]
        self.units = {field: found[field][0].unit for field in found.keys() & _MEASURES}
        weights: list[_Column] = []
        if "weight" in found and not self.units["weight"] and "weight unit" not in found:
            self.units["weight"] = options.weight_unit
            if not options.weight_unit and self.platform in ("magento", "prestashop"):
                weights = found.pop("weight")
        declined = found.pop("price per unit", []) + found.pop("other prices", [])
        self.titles = {field: titles[each[0].place] for field, each in found.items()}
        self._indexes = [(field, each.place) for field in found for each in found[field]]
        self.name_field = "name" if "name" in found else "description"
        self.attribute_fields = sorted(each for each in found if each.startswith(_ATTRIBUTES))
        used = {index for _, index in self._indexes}
        if ignored := [title for at, title in enumerate(titles) if title and at not in used]:
            self.notes.insert(0, f"ignoring the columns {', '.join(ignored)}")
        used |= {each.place for each in declined}
        used -= {each.place for each in found.get("tax rule", ())}
        waived = {*map(fold_name, options.ignored_columns)}
        if applied := [titles[at] for at in sorted(used) if fold_name(titles[at]) in waived]:
            problem = f"--ignore-column names {applied[0]!r}, which the import supports"
            raise ValueError(f"{problem}; remove that column from the file instead")
        ignored_columns = [
            *(flag_unitless_weight(each.place, titles[each.place]) for each in weights),
            *(
                classify_ignored(at, title, self.platform)
                for at, title in enumerate(titles)
                if at not in used and at not in (each.place for each in weights)
            ),
        ]
        self._ignored: list[IgnoredColumn] = [
            each for each in ignored_columns if each and fold_name(each.title) not in waived
        ]
        self._paths = self._find_category_paths(found, names)
        if "price" not in found and found.keys() <= {"sku", "id"}:
            raise ValueError("no column has a price, a stock or another field of a product")

    def read_name(self, row: Row) -> str:
        return " ".join(row.cells.get(self.name_field, "").split())

    def describe(self, line: int, error: BadRow) -> str:
        field, problem = error.args
        return f"line {line}, {self.titles.get(field, field)}: {problem}"

    def list_parts(self) -> list[str]:
        """Return the parts of SOURCES that have a column of their own."""
        shared = {"kind", "more attributes", *(["type"] if self.platform == "woocommerce" else [])}
        return [part for part, fields in SOURCES.items() if self.titles.keys() - shared & {*fields}]

    def _match(self, titles: Sequence[str], names: list[str]) -> dict[str, list[_Column]]:
        known = {
            fold_name(name): (rank, field)
            for aliases in (ALIASES, _PLATFORM_ALIASES.get(self.platform, {}))
            for field, spellings in aliases.items()
            for rank, name in enumerate(spellings)
        }
        found: dict[str, list[_Column]] = {}
        for index, name in enumerate(names):
            with_unit, unit = _WITH_UNIT.fullmatch(name), "g" if "grams" in name else ""
            if option := _OPTION.fullmatch(name):
                rank, field = 0, f"option {option[1]} {option[2].removesuffix('(s)')}"
            elif name in known:
                rank, field = known[name]
            elif with_unit and known.get(with_unit[1], (0, ""))[1] in _MEASURES:
                (rank, field), unit = known[with_unit[1]], with_unit[2] or with_unit[3]
            else:
                continue
            if name in names[:index] and field != "more pictures":
                raise ValueError(f"two columns are named {titles[index]!r}; rename one")
            found.setdefault(field, []).append(_Column(rank, index, unit))
        return {field: sorted(columns) for field, columns in found.items()}

    def _check_counts(self, found: dict[str, list[_Column]], names: list[str]) -> None:
        counts = found.keys() & COUNTS
        if not counts:
            found.pop("location", None)
        if self.platform != "shopify" or "price" in found:
            return
        if not counts and {"hscode", "coo"} & {*names}:
            remedy = "export all quantity types, or name the location's column `Available`"
            raise ValueError(f"no column of this inventory export is known as a count; {remedy}")
        if "location" in found and not counts & {"available", "committed"}:
            risk = "units on hand may be sold already"
            self.notes.append(f"warning: {risk}; add the column `Committed` or `Available`")

    def _find_category_paths(self, found: dict[str, list[_Column]], names: list[str]) -> set[int]:
        """Return the columns that hold one path of categories, whose names may have commas."""
        paths = {"googleproductcategory"}
        if self.platform in ("shopify", "prestashop"):
            paths |= {"productcategory", "producttype", "category", "type"}
        elif {"availability", "imagelink", "itemgroupid", *paths} & {*names}:  # a product feed
            paths |= {"productcategory", "producttype"}
        columns = (*found.get("categories", ()), *found.get("type", ()))
        return {each.place for each in columns if names[each.place] in paths}

    def _choose_price(
        self, found: dict[str, list[_Column]], titles: Sequence[str], tax: str
    ) -> None:
        taxed = {"excluded": found.pop("net price", []), "included": found.pop("gross price", [])}
        if offered := [name for name, columns in taxed.items() if columns]:
            if len(offered) > 1 and not tax:
                remedy = "pass --tax included or --tax excluded, as in the shop's tax rates"
                raise ValueError(f"there are prices with and without tax; {remedy}")
            self.tax = tax or offered[0]
            if self.tax not in offered:
                raise ValueError(f"no column has prices with tax {tax}; export them too")
            others = [each for name in offered if name != self.tax for each in taxed[name]]
            found["other prices"] = others + found.get("price", [])
            found["price"] = taxed[self.tax]
            title = titles[found["price"][0].place]
            self.notes.append(f"reading {title}: the shop's tax rates must have tax {self.tax} too")

    def read(self, cells: Sequence[Any]) -> dict[str, str]:
        """Return the row's filled fields."""
        fields: dict[str, str] = {}
        for field, index in self._indexes:
            if text := as_text(cells[index]):
                text = text if self.platform else strip_guard(text)
                fields.setdefault(
                    field, escape_category_path(text) if index in self._paths else text
                )
        for each in self._ignored:
            if each.refuses and (text := as_text(cells[each.place])[:100]) and each.matters(text):
                fields[each.field] = text
        return fields

    def check_supported(self, row: Row) -> None:
        """Raise BadRow if the row, or its parent, has a cell that the shop cannot apply."""
        for each in self._ignored:
            if each.field in row.cells:
                raise BadRow(each.title, each.describe_refusal(row.cells[each.field]))

    def list_warnings(self, cells: Sequence[Any]) -> list[str]:
        """Return one for each of the row's ignored cells that a merchant may expect to apply."""
        return [
            f"warning: the column {each.title} is not applied: {each.effect}"
            for each in self._ignored
            if not each.refuses and each.matters(as_text(cells[each.place])[:100])
        ]


def name_column(field: str) -> str:
    """Return a title by which users know the field."""
    spellings = (ALIASES, *_PLATFORM_ALIASES.values())
    return next((aliases[field][0] for aliases in spellings if field in aliases), field)


def as_text(cell: Any) -> str:
    """Return a cell without control codes. Spreadsheets store whole numbers as floats."""
    text = str(int(cell) if isinstance(cell, float) and cell.is_integer() else cell)
    return (text if text.isprintable() else _CONTROL.sub("", text)).strip()
