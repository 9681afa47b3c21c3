"""The names of variants. Carts and orders show only the name, so it must tell variants apart."""

import html
import re
from collections.abc import Collection, Sequence

from dynamo_shop.tools.importer.cells import spell_id, strip_markup
from dynamo_shop.tools.importer.rows import Row


def name_variant(name: str, options: Sequence[str]) -> str:
    if all(find_option(name, each) >= 0 for each in options):
        return name
    stem, _, suffix = name.rpartition(" - ")
    if stem and set(suffix.split(", ")) <= set(options):  # WooCommerce has appended some of them
        name = stem
    return f"{name} ({', '.join(options)})"


def derive_unkeyed_id(row: Row, name: str) -> str:
    """Return the id that the row has without a SKU."""
    return spell_id(" ".join([row.cells.get("group", name), *row.list_choices()]).lower())


def find_option(name: str, option: str) -> int:
    """Return where the name has the option as whole words, or -1."""
    found = re.search(rf"(?<!\w){re.escape(option)}(?!\w)", name)
    return found.start() if found else -1


def strip_options(name: str, options: Collection[str]) -> str:
    """Return `Shirt` for `Shirt (M, blue)`, `Shirt - M, blue` and `Shirt-M-blue`."""
    for option in sorted(filter(None, options), key=len, reverse=True):
        for ending in (option, f"{option})"):
            before = name.removesuffix(ending)
            if (stem := before.rstrip(" ,(/-")) and len(stem) < len(before) < len(name):
                return strip_options(stem, [each for each in options if each != option])
    return name


def fold_words(text: str) -> str:
    """Return the words of a name, whichever way a platform has escaped it."""
    plain = html.unescape(strip_markup(text)).replace("\\n", " ")
    return " ".join(re.findall(r"\w+", plain.casefold())) or text
