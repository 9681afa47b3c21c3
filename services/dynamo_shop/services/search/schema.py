"""The index's fields, and the document of a product."""

import hashlib
import unicodedata
from collections.abc import Iterable

import tantivy
from tantivy import Filter, TextAnalyzerBuilder, Tokenizer

from dynamo_protos.shop import catalog_pb2

BOOSTS = {"name": 2.0, "brand_name": 1.5, "details": 1.0, "description": 1.0}
"""The stemmed text fields, and the weight of a match in each."""
FACETS = ("categories", "brands", "attributes")
"""Exact values. The names are those of the request's filters and the response's counts."""
KEYS = ("key", "group_key", "brand_key", "category_key")
"""Hashes that ranking reads for each match without loading its document."""
_TOKEN_BYTES = 64


def _build_analyzer(*last: Filter) -> tantivy.TextAnalyzer:
    builder = TextAnalyzerBuilder(Tokenizer.simple())
    for each in (Filter.remove_long(_TOKEN_BYTES), Filter.lowercase(), Filter.ascii_fold(), *last):
        builder = builder.filter(each)
    return builder.build()


ANALYZERS = {"words": _build_analyzer(), "stems": _build_analyzer(Filter.stemmer("english"))}


def split_words(text: str) -> list[str]:
    """Return the words of a text in lower case and without accents."""
    return ANALYZERS["words"].analyze(_normalize(text))


def build_schema() -> tantivy.Schema:
    builder = tantivy.SchemaBuilder()
    for name in BOOSTS:
        builder.add_text_field(name, tokenizer_name="stems", index_option="freq")
    for name in ("all_words", "title_words"):  # for corrections and suggestions
        builder.add_text_field(name, tokenizer_name="words", index_option="basic")
    for name in (*FACETS, "unavailable_in", "currency", "grouped", "sold_out"):
        builder.add_text_field(name, fast=True, tokenizer_name="raw", index_option="basic")
    for name in KEYS:
        builder.add_integer_field(name, indexed=name in ("key", "group_key"), fast=True)
    builder.add_float_field("price", fast=True)
    builder.add_bytes_field("product", stored=True)
    return builder.build()


def hash_key(text: str) -> int:
    """Return a 63-bit hash; 0 for the empty text."""
    digest = hashlib.blake2b(text.encode(), digest_size=8).digest()
    return int.from_bytes(digest) >> 1 if text else 0


def derive_keys(product: catalog_pb2.Product) -> tuple[int, int, int, int]:
    """Return the values of KEYS."""
    key = hash_key(product.product_id)
    group = hash_key(f"group {product.group_id}") if product.group_id else key
    return key, group, hash_key(product.brand), hash_key("".join(product.categories[-1:]))


def collect_texts(product: catalog_pb2.Product) -> dict[str, str]:
    """Return the content of each text field."""
    name = _join([product.name, *(each.name for each in product.listings)])
    labels = _join([*product.categories, *product.attributes.values()])
    description = _join([product.description, *(each.description for each in product.listings)])
    brand = _normalize(product.brand)
    return {
        "name": name,
        "brand_name": brand,
        "details": f"{labels} {product.product_id}",
        "description": description,
        "title_words": f"{name} {brand} {labels}",
        "all_words": f"{name} {brand} {labels} {description}",
    }


def build_document(
    product: catalog_pb2.Product, price: float, is_sold_out: bool
) -> tantivy.Document:
    """`price` is on the scale that all documents share."""
    document = tantivy.Document()
    for field, text in collect_texts(product).items():
        document.add_text(field, text)
    exact: dict[str, Iterable[str]] = {
        "categories": product.categories,
        "brands": [product.brand],
        "attributes": [f"{name}:{value}" for name, value in product.attributes.items()],
        "currency": [product.price.currency_code],
        "grouped": ["yes" if product.group_id else ""],
        "sold_out": ["yes" if is_sold_out else ""],
        "unavailable_in": [each.market for each in product.listings if each.unavailable],
    }
    for field, values in exact.items():
        for value in filter(None, dict.fromkeys(values)):
            document.add_text(field, value)
    for field, key in zip(KEYS, derive_keys(product), strict=True):
        document.add_integer(field, key)
    document.add_float("price", price)
    document.add_bytes("product", product.SerializeToString(deterministic=True))
    return document


def _join(texts: Iterable[str]) -> str:
    return _normalize(" ".join(texts))


def _normalize(text: str) -> str:
    """Compose accents, at which the tokenizer would otherwise split a word."""
    return unicodedata.normalize("NFKC", text)
