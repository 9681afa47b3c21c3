"""The index's fields, and the document of a product.

Chinese, Japanese, Korean and Thai do not put a space after every word. Their text is indexed as
single characters and overlapping pairs, and a query asks for its pairs. That needs no dictionary.
"""

import hashlib
import re
import unicodedata
from collections.abc import Iterable

import tantivy
from tantivy import Filter, TextAnalyzerBuilder, Tokenizer

from dynamo_protos.shop import catalog_pb2
from dynamo_shop.domain.products.categories import drop_paths, fold_category, list_separate_pairs

BOOSTS = {"name": 2.0, "brand_name": 1.5, "details": 1.0, "description": 1.0}
"""The stemmed text fields, and the weight of a match in each."""
FACETS = ("categories", "brands", "attributes")
"""Exact values. The names are those of the request's filters and the response's counts."""
KEYS = ("key", "group_key", "brand_key", "category_key")
"""Hashes that ranking reads for each match without loading its document."""
_TOKEN_BYTES = 64
_UNSPACED = (
    "[\u0e01-\u0e3a\u0e40-\u0e46\u3005-\u3007\u3041-\u3096\u30a1-\u30fa\u30fc"
    "\u3400-\u4dbf\u4e00-\u9fff\uac00-\ud7a3\U00020000-\U000323af]"
)
_UNSPACED_RUN = re.compile(f"{_UNSPACED}+")
_UNSPACED_WORD = re.compile(f"{_UNSPACED}{{1,{_TOKEN_BYTES // 4 - 1}}}")


def _build_analyzer(*last: Filter) -> tantivy.TextAnalyzer:
    builder = TextAnalyzerBuilder(Tokenizer.simple())
    for each in (Filter.remove_long(_TOKEN_BYTES), Filter.lowercase(), Filter.ascii_fold(), *last):
        builder = builder.filter(each)
    return builder.build()


ANALYZERS = {"words": _build_analyzer(), "stems": _build_analyzer(Filter.stemmer("english"))}


def split_words(text: str) -> list[str]:
    """Return the words of a text in lower case and without accents."""
    return ANALYZERS["words"].analyze(_separate_scripts(_normalize(text)))


def is_unspaced(word: str) -> bool:
    return bool(_UNSPACED_RUN.fullmatch(word))


def list_terms(words: Iterable[str]) -> list[str]:
    """Return what a product must contain to match the words of a query."""
    return [term for word in words for term in _list_pairs(word) or [word]]


def build_schema() -> tantivy.Schema:
    builder = tantivy.SchemaBuilder()
    for name in BOOSTS:
        builder.add_text_field(name, tokenizer_name="stems", index_option="freq")
    for name in ("all_words", "title_words"):  # for corrections and suggestions
        builder.add_text_field(name, tokenizer_name="words", index_option="basic")
    for name in (*FACETS, "unavailable_in", "currency", "grouped", "sold_out"):
        builder.add_text_field(name, fast=True, tokenizer_name="raw", index_option="basic")
    for name in ("category_spellings", "separate_categories"):
        builder.add_text_field(name, tokenizer_name="raw", index_option="basic")
    for name in KEYS:
        builder.add_integer_field(name, indexed=name in ("key", "group_key"), fast=True)
    builder.add_float_field("price", fast=True)
    builder.add_bytes_field("product", stored=True)
    return builder.build()


def hash_key(text: str) -> int:
    """Return a 63-bit hash; 0 for the empty text."""
    digest = hashlib.blake2b(text.encode(), digest_size=8).digest()
    return int.from_bytes(digest) >> 1 if text else 0


def hash_group(group_id: str) -> int:
    return hash_key(f"group {group_id}")


def derive_keys(product: catalog_pb2.Product) -> tuple[int, int, int, int]:
    """Return the values of KEYS."""
    key = hash_key(product.product_id)
    group = hash_group(product.group_id) if product.group_id else key
    category = fold_category("".join(drop_paths(product.categories)[-1:]))
    return key, group, hash_key(product.brand), hash_key(category)


def collect_texts(product: catalog_pb2.Product) -> dict[str, str]:
    """Return the content of each text field."""
    name = _join([product.name, *(each.name for each in product.listings)])
    labels = _join([*drop_paths(product.categories), *product.attributes.values()])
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
        split = _split_runs if field in BOOSTS else _separate_scripts
        document.add_text(field, text if text.isascii() else split(text))
    exact: dict[str, Iterable[str]] = {
        "categories": map(fold_category, drop_paths(product.categories)),
        "separate_categories": map(
            ">".join, list_separate_pairs({*map(fold_category, product.categories)})
        ),
        "category_spellings": [
            each for each in drop_paths(product.categories) if each != fold_category(each)
        ],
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


def _separate_scripts(text: str) -> str:
    return _UNSPACED_WORD.sub(r" \g<0> ", text)


def _split_runs(text: str) -> str:
    return _UNSPACED_RUN.sub(lambda run: " ".join(["", *run[0], *_list_pairs(run[0]), ""]), text)


def _list_pairs(word: str) -> list[str]:
    return [word[at : at + 2] for at in range(len(word) - 1)] if is_unspaced(word) else []


def _join(texts: Iterable[str]) -> str:
    return _normalize(" ".join(texts))


def _normalize(text: str) -> str:
    """Compose accents, at which the tokenizer would otherwise split a word."""
    return unicodedata.normalize("NFKC", text)
