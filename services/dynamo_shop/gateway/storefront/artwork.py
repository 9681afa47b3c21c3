"""A product's picture, or a drawing from static/drawings.svg that is chosen by its name."""

import re
import zlib
from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from dynamo_protos.shop import catalog_pb2

DRAWINGS = {
    "glasses": "sunglasses glasses accessories",
    "top": "top shirt t-shirt tee vest dress apron jacket hoodie sweater poncho clothing apparel",
    "watch": "watch",
    "shoe": "loafer shoe boot sneaker slipper sock footwear",
    "dryer": "hairdryer hair beauty",
    "candle": "candle t-light tlight candleholder candlestick candlepot votive incense",
    "lamp": "lamp lampshade lantern light nightlight chandelier lighting",
    "shakers": "shaker salt pepper",
    "jar": "jar tin canister caddy jam",
    "mug": "mug cup teacup beaker coffee kitchen",
    "teapot": "teapot tea kettle jug",
    "bowl": "bowl plate dish tray colander spoon cutlery",
    "cake": "cake cakestand cupcake baking cookie",
    "bottle": "bottle flask soap bathroom",
    "bag": "bag handbag shopper purse wallet backpack rucksack basket",
    "umbrella": "umbrella parasol",
    "necklace": "necklace necklac pendant bracelet bangle jewellery jewelry",
    "ring": "ring earring brooch",
    "card": "card envelope postcard tag sticker",
    "book": "notebook book journal sketchbook album calendar stationery",
    "pencil": "pencil pen crayon chalk ruler eraser paint",
    "bunting": "bunting garland chain ribbon party",
    "balloon": "balloon",
    "blocks": "block toy game jigsaw puzzle domino doll",
    "plant": "plant planter pot garden herb watering",
    "flower": "flower wreath vase",
    "clock": "clock",
    "frame": "frame mirror picture art",
    "sign": "sign doormat board blackboard",
    "cushion": "cushion pillow quilt towel napkin",
    "box": "box drawer cabinet chest crate",
    "house": "home house birdhouse decor",
    "tree": "tree christmas xmas",
    "egg": "egg easter",
    "star": "star decoration ornament bauble",
    "heart": "heart",
    "gift": "gift wrap",
}
"""The words that select each drawing."""
TONES = {
    "sage": "green mint",
    "sky": "blue turquoise aqua",
    "rose": "pink rose",
    "clay": "red orange copper",
    "sand": "yellow gold cream ivory brown wood wooden bamboo",
    "plum": "purple lilac lavender",
    "slate": "black silver grey gray zinc",
}
"""The words that select each colour scheme of shop.css."""

_DRAWING_OF = {word: name for name, words in DRAWINGS.items() for word in words.split()}
_TONE_OF = {word: name for name, words in TONES.items() for word in words.split()}
_VAGUE = ("heart", "star", "house", "gift")
"""These often describe a pattern rather than the object."""
_SHAPES = ("disc", "arch", "blob")


class Artwork(NamedTuple):
    drawing: str
    tone: str
    shape: str


def find_picture(product: catalog_pb2.Product) -> str:
    """Return the URL of the first image that a page may load, or ""."""
    for media in product.media:
        if media.role == "image":
            return f"/media/{media.media_id}"
    return product.picture if product.picture.startswith(("https://", "/media/")) else ""


def link_thumbnail(url: str) -> str:
    """Only the shop's own files have thumbnails."""
    return f"{url}/thumbnail" if re.fullmatch("/media/[0-9a-f]{64}", url) else url


def choose_artwork(name: str, categories: Iterable[str] = ()) -> Artwork:
    return _choose(name.lower().removesuffix(" (marketplace)"), " ".join(categories).lower())


@lru_cache(maxsize=8192)
def _choose(name: str, categories: str) -> Artwork:
    words, checksum = _split(name), zlib.crc32(name.encode())
    named = [_DRAWING_OF[word] for word in reversed(words) if word in _DRAWING_OF]
    named.sort(key=_VAGUE.__contains__)
    named += [_DRAWING_OF[word] for word in _split(categories) if word in _DRAWING_OF]
    tones = [_TONE_OF[word] for word in words if word in _TONE_OF]
    tone = tones[0] if tones else list(TONES)[(checksum >> 12) % len(TONES)]
    return Artwork(named[0] if named else "gift", tone, _SHAPES[checksum % len(_SHAPES)])


def _split(text: str) -> list[str]:
    words = re.findall("[a-z-]+", text)
    return [word if word in _DRAWING_OF else word.removesuffix("s") for word in words]
