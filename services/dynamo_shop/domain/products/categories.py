"""Category names. They are stored as entered, and compared in their folded form."""

import re
import unicodedata
from collections.abc import Collection, Iterable, Sequence

from dynamo_shop.domain.products.listings import NOT_FOR_SALE

_NAME = re.compile(r"(?:\\[\\,>|;]|[^,>|;])+")


def fold_category(name: str) -> str:
    """Return the spelling that all ways to enter a category have in common."""
    return " ".join(unicodedata.normalize("NFKC", name).lower().split())


def is_for_sale(categories: Iterable[str]) -> bool:
    return NOT_FOR_SALE not in map(fold_category, categories)


def split_categories(text: str) -> list[str]:
    """Split `Home > Kitchen, Gifts`, and drop repeats. A backslash escapes a separator."""
    names: dict[str, str] = {}
    for escaped in _NAME.findall(unicodedata.normalize("NFKC", text)):
        if name := " ".join(re.sub(r"\\([\\,>|;])", r"\1", escaped).split()):
            names.setdefault(fold_category(name), name)
    return list(names.values())


def join_categories(names: Iterable[str]) -> str:
    """Return a text that `split_categories` splits into these categories."""
    normalized = (unicodedata.normalize("NFKC", name) for name in names)
    return ", ".join(re.sub(r"[\\,>|;]", r"\\\g<0>", name) for name in normalized)


def rejoin_categories(names: Sequence[str], existing: Collection[str]) -> list[str]:
    """Undo the split of an existing category at its commas, unless all its parts exist too."""
    joined, known = list(names), {*map(fold_category, existing)}
    for whole in sorted(existing, key=len, reverse=True):
        parts = [*map(fold_category, split_categories(whole))]
        if len(parts) > 1 and not known.issuperset(parts):
            for at in range(len(joined)):
                if [*map(fold_category, joined[at : at + len(parts)])] == parts:
                    joined[at : at + len(parts)] = [whole]
    return joined
