"""Category names. They are stored as entered, and compared in their folded form.

A product has a flat list of categories: `Clothing > Hoodies` puts it into both. A *condition* of a
promotion, tax rate or search is one category or such a path, which requires all of its levels.
"""

import re
import unicodedata
from collections.abc import Collection, Iterable, Sequence, Set

from dynamo_shop.domain.products.listings import NOT_FOR_SALE

_NAME = re.compile(r"(?:\\[\\,>|;]|[^,>|;])+")
_CONDITION = re.compile(r"(?:\\[\\,>|;]|[^,|;])+")


def fold_category(name: str) -> str:
    """Return the spelling that all ways to enter a category have in common."""
    return " ".join(unicodedata.normalize("NFKC", name).lower().split())


def is_for_sale(categories: Iterable[str]) -> bool:
    return NOT_FOR_SALE not in map(fold_category, categories)


def split_categories(text: str) -> list[str]:
    """Split `Home > Kitchen, Gifts`, and drop repeats. A backslash escapes a separator."""
    return _split(_NAME, text)


def split_conditions(text: str) -> list[str]:
    """Like `split_categories`, but keep each path whole."""
    return _split(_CONDITION, text)


def join_conditions(conditions: Iterable[str]) -> str:
    """Return a text that `split_conditions` splits into these conditions."""
    return join_categories(conditions).replace("\\>", ">")


def list_levels(condition: str) -> list[str]:
    """Return the folded categories that a condition requires."""
    return [*filter(None, map(fold_category, condition.split(">")))] or [condition]


def meets_condition(categories: Set[str], condition: str) -> bool:
    """Both arguments are folded. A category's own name may contain `>`."""
    return condition in categories or (
        ">" in condition and all(level in categories for level in list_levels(condition))
    )


def _split(pattern: re.Pattern[str], text: str) -> list[str]:
    names: dict[str, str] = {}
    for escaped in pattern.findall(unicodedata.normalize("NFKC", text)):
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
        parts = [*map(fold_category, split_conditions(whole))]
        if len(parts) > 1 and not known.issuperset(parts):
            for at in range(len(joined)):
                if [*map(fold_category, joined[at : at + len(parts)])] == parts:
                    joined[at : at + len(parts)] = [whole]
    return joined
