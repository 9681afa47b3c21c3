"""The column names of product files, including those of Shopify and WooCommerce exports."""

import re
from collections.abc import Sequence
from typing import Any

from dynamo.inputs.tables import fold_name

_NAMES = {
    "sku": "sku,variant sku,product id,stock code,product code,item number,article number,"
    "artikelnummer,item id,code",
    "id": "id",
    "name": "name,title,product name,product title,item name,product,item,bezeichnung",
    "description": "description,body (html),body,product description,short description,"
    "beschreibung",
    "price": "price,variant price,regular price,unit price,retail price,selling price,preis",
    "sale price": "sale price",
    "sale period": "date sale price starts,date sale price ends",
    "currency": "currency,currency code",
    "stock": "stock,variant inventory qty,inventory quantity,quantity,qty,inventory,"
    "stock quantity,on hand,bestand",
    "categories": "categories,category,product category,product type,kategorie",
    "type": "type",
    "brand": "brand,brands,vendor,manufacturer,marke",
    "picture": "variant image,variant image url,picture,image,images,image src,image url,"
    "image link,product image url",
    "weight": "weight grams,variant grams,grams,weight,weight value",
    "group": "group id,item group id,handle,url handle,parent",
    "published": "published,published on online store",
    "status": "status",
    "featured": "featured,is featured?",
    "color": "color,colour",
    "size": "size",
    "material": "material",
}
ALIASES = {field: names.split(",") for field, names in _NAMES.items()}
"""The first of a field's columns that is filled supplies its value."""
HEADERS = [
    *([name] for name in ALIASES["name"]),
    *(["description", price] for price in ALIASES["price"]),
]

_CONTROL = re.compile(r"\x1b\[[0-9;]*m|[\x00-\x08\x0e-\x1f\x7f]")
_OPTION = re.compile(r"(?:option|attribute)(\d+)(name|value|value\(s\))")
_WITH_UNIT = re.compile(r"(.+?)(?:[(\[](.+)[)\]]|(?:in)?(kg|lbs?|oz|usd|eur|gbp|[$€£]))")


class Columns:
    """Maps a file's header to fields. A title may end in a unit, as in `Weight (kg)`."""

    def __init__(self, titles: Sequence[str]) -> None:
        known = {
            fold_name(name): (rank, field)
            for field, names in ALIASES.items()
            for rank, name in enumerate(names)
        }
        found: list[tuple[int, str, int]] = []
        self.titles: dict[str, str] = {}
        self.units: dict[str, str] = {}
        self.ignored: list[str] = []
        self.repeated: list[str] = []
        names = list(map(fold_name, titles))
        for index, name in enumerate(names):
            with_unit = _WITH_UNIT.fullmatch(name)
            if option := _OPTION.fullmatch(name):
                found.append((0, f"option {option[1]} {option[2].removesuffix('(s)')}", index))
            elif name in known:
                found.append((*known[name], index))
                if "grams" in name:
                    self.units["weight"] = "g"
            elif with_unit and known.get(with_unit[1], (0, ""))[1] in ("price", "weight"):
                found.append((*known[with_unit[1]], index))
                self.units.setdefault(found[-1][1], with_unit[2] or with_unit[3])
            else:
                self.ignored += filter(None, [titles[index]])
                continue
            if name in names[:index]:
                self.repeated.append(titles[index])
        self._indexes = [(field, index) for _, field, index in sorted(found)]
        for field, index in self._indexes:
            self.titles.setdefault(field, titles[index])

    def read(self, cells: Sequence[Any]) -> dict[str, str]:
        """Return the row's filled fields."""
        fields: dict[str, str] = {}
        for field, index in self._indexes:
            if text := as_text(cells[index]):
                fields.setdefault(field, text)
        return fields


def as_text(cell: Any) -> str:
    """Return a cell without control codes. Spreadsheets store whole numbers as floats."""
    text = str(int(cell) if isinstance(cell, float) and cell.is_integer() else cell)
    return _CONTROL.sub("", text).strip()
