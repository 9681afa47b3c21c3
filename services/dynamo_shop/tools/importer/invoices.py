"""Derive a catalog from invoice lines, such as the UCI Online Retail data set.

A stock code gets its most frequent name and price, a category that follows from the name, and a
quarter of its units sold as stock. Fees, and goods that were never sold for a price, get no stock.
"""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from functools import lru_cache, partial
from string import capwords

from dynamo.inputs.numbers import parse_decimal, parse_integer
from dynamo.inputs.tables import InputTable
from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.money import Money, as_message
from dynamo_shop.domain.products.listings import NOT_FOR_SALE
from dynamo_shop.tools.importer.cells import LARGEST, parse_id
from dynamo_shop.tools.importer.columns import as_text
from dynamo_shop.tools.importer.contents import FileContents, StockedProduct
from dynamo_shop.tools.importer.limits import check_held

HEADERS = [
    ("InvoiceNo", "StockCode", "Description", "Quantity", "UnitPrice"),
    ("Invoice", "StockCode", "Description", "Quantity", "Price"),
]
STOCK_MIN = 10

_KEYWORDS = {
    "christmas": "christmas xmas advent santa reindeer snowflake bauble holly noel",
    "easter": "easter",
    "jewellery": "necklace necklac bracelet earring pendant brooch bangle ring neckl hairclip",
    "candles and lighting": "candle t-light tlight candleholder candlestick candlepot lantern lamp "
    "lampshade light nightlight incense votive chandelier",
    "bags": "bag handbag purse wallet backpack rucksack shopper luggage passport umbrella",
    "stationery": "card wrap notebook pen pencil sticker tape journal sketchbook eraser calendar "
    "ribbon tag envelope chalk book writing ruler",
    "kitchen": "mug cup bowl plate cake cakestand cutlery tea teapot coffee jug jam baking apron "
    "pantry kitchen tray pan spoon egg napkin coaster placemat dish beaker lunch snack oven "
    "bottle cookie jar tin",
    "party": "party bunting garland balloon birthday confetti parasol",
    "toys and crafts": "toy doll jigsaw game puzzle feltcraft kit playhouse block skittle sewing "
    "crayon knitting craft",
    "garden": "garden plant planter watering birdhouse pot bucket picnic windmill",
    "bathroom": "bathroom bath soap towel flannel sponge toilet",
    "home": "cushion doormat clock mirror frame sign hook drawer cabinet knob doorstop box basket "
    "hanger rack shelf curtain quilt rug vase magnet storage",
    "decorations": "decoration hanging heart wreath flower wall art ornament star bell",
}
"""The first category with a word of the name wins."""
_CATEGORIES = {name: set(words.split()) for name, words in _KEYWORDS.items()}
_COLORS = "red pink blue green white black ivory silver gold purple yellow orange cream brown"
_GOODS = re.compile(r"\d{5}|DCGS")


@dataclass
class _Sales:
    names: Counter[str] = field(default_factory=Counter)
    prices: Counter[str] = field(default_factory=Counter)
    units: int = 0


def derive_products(table: InputTable, currency: str | None) -> FileContents:
    """Prices are in `currency`, or else in the data set's pounds."""
    contents = FileContents(["name", "description", "price", "categories", "attributes"])
    sales: defaultdict[str, _Sales] = defaultdict(_Sales)
    header = next(filter(table.has, HEADERS))
    read_units = lru_cache(10_000)(partial(parse_integer, separator=table.separator))
    read_price = lru_cache(10_000)(partial(parse_decimal, separator=table.separator))
    chars = 0
    for line, (code, name, quantity, price) in table.select(header[1:]):
        rows = len(sales) + len(contents.problems)
        check_held(table.name, line, rows, chars, "a catalog from invoice lines")
        column = header[3]
        try:
            units, column = read_units(quantity), header[4]
            if abs(amount := read_price(price)) > LARGEST:
                raise ValueError(f"{price!r} is not within 0 to {LARGEST:,}")
        except ValueError as error:
            contents.problems.append(f"line {line}, {column}: {error}")
            continue
        if not (code := as_text(code)):
            contents.problems.append(f"line {line}, StockCode: the code is empty")
            continue
        chars += 0 if code in sales else len(code)
        each, is_sale = sales[code], units > 0 and amount > 0
        if is_sale or str(name).isupper():  # other lines carry remarks such as "damaged"
            chars += 0 if str(name) in each.names else len(str(name))
            each.names[str(name)] += 1
        if is_sale:
            each.prices[str(amount)] += 1
            each.units += units
    for code, each in sales.items():
        contents.add(_build(code, each, currency or "GBP"))
    contents.notes.append("deriving products, prices and stock from invoice lines")
    return contents


def _build(code: str, sales: _Sales, currency: str) -> StockedProduct:
    name = capwords(_most_frequent(sales.names)).strip(" .,*") or f"Item {code}"
    words = re.findall(r"[a-z-]+", name.lower())
    stems = {*words, *(word.removesuffix("s") for word in words)}
    category = next((each for each, known in _CATEGORIES.items() if known & stems), "gifts")
    is_sold = bool(sales.units and _GOODS.match(code))
    color = next((word for word in words if word in _COLORS.split()), None)
    product = catalog_pb2.Product(
        product_id=parse_id(code),
        name=name,
        description=f"{name}. Stock code {code}.",
        price=as_message(Money.of(currency, _most_frequent(sales.prices) or 0).rounded()),
        categories=[category if is_sold else NOT_FOR_SALE],
        attributes={"color": color} if color else {},
    )
    is_free = not (product.price.units or product.price.nanos)
    stock = min(max(sales.units // 4, STOCK_MIN), LARGEST) if is_sold and not is_free else 0
    return StockedProduct(product, stock)


def _most_frequent(counts: Counter[str]) -> str:
    return max(sorted(counts), key=counts.__getitem__, default="")
