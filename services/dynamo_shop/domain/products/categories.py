"""Category names. They are stored as entered, and compared in their folded form.

A product has a flat list of categories: `Clothing > Hoodies` puts it into both. A *condition* of a
promotion, tax rate or search is one category or such a path, which requires all of its levels.

The flat list of `Men > Watches, Women > Sale` would also meet `Men > Sale`. The list therefore
ends with the paths themselves, such as `(path) Men > Watches`. It has even a single path, because a
later edit may add another. Paths are part of the list so that every release stores, merges and
passes them on with it. The prefix tells them from categories whose own names contain `>`, which
keep nothing apart.
"""

import re
import unicodedata
from collections.abc import Collection, Iterable, Sequence, Set
from itertools import combinations

from dynamo_shop.domain.products.listings import NOT_FOR_SALE

CATEGORIES_MAX = 32
"""Per product. It may have as many paths besides."""

_PATH = "(path) "
_NAME = re.compile(r"(?:\\[\\,>|;]|[^,>|;])+")
_CONDITION = re.compile(r"(?:\\[\\,>|;]|[^,|;])+")


def fold_category(name: str) -> str:
    """Return the spelling that all ways to enter a category have in common."""
    return " ".join(unicodedata.normalize("NFKC", name).lower().split())


def is_for_sale(categories: Iterable[str]) -> bool:
    return NOT_FOR_SALE not in map(fold_category, categories)


def split_categories(text: str) -> list[str]:
    """Split `Home > Kitchen, Gifts`, and drop repeats. A backslash escapes a separator.

    The result ends with the paths.
    """
    names = _split(_NAME, text)
    paths = (
        _split(_NAME, each) for each in _CONDITION.findall(unicodedata.normalize("NFKC", text))
    )
    entries = [_PATH + " > ".join(each) for each in paths if len(each) > 1]
    return _drop_repeats([*names, *entries])


def count_categories(categories: Sequence[str]) -> int:
    """Return what CATEGORIES_MAX limits: the number of names, or of paths if there are more."""
    names = len(drop_paths(categories))
    return max(names, len(categories) - names)


def drop_paths(categories: Sequence[str]) -> list[str]:
    """Return a product's categories without the paths that follow them."""
    return [each for each in categories if not _is_path(each)]


def list_separate_pairs(categories: Set[str]) -> set[tuple[str, str]]:
    """Return the sorted pairs of folded categories that are in paths, but never in the same one."""
    paths = [{*list_levels(each.removeprefix(_PATH))} for each in categories if _is_path(each)]
    pairs = combinations(sorted(set[str]().union(*paths)), 2)
    return {pair for pair in pairs if not any(path.issuperset(pair) for path in paths)}


def list_level_pairs(condition: str) -> list[tuple[str, str]]:
    """Return the sorted pairs of a condition's levels, none of which may be separate."""
    return list(combinations(sorted(list_levels(condition)), 2))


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
    if condition in categories:
        return True
    if ">" not in condition or not categories >= {*list_levels(condition)}:
        return False
    return list_separate_pairs(categories).isdisjoint(list_level_pairs(condition))


def _is_path(entry: str) -> bool:
    return entry.startswith(_PATH) and " > " in entry


def _split(pattern: re.Pattern[str], text: str) -> list[str]:
    escaped = pattern.findall(unicodedata.normalize("NFKC", text))
    names = (" ".join(re.sub(r"\\([\\,>|;])", r"\1", each).split()) for each in escaped)
    return _drop_repeats(filter(None, names))


def _drop_repeats(names: Iterable[str]) -> list[str]:
    """Keep the first spelling of each name."""
    spellings: dict[str, str] = {}
    for name in names:
        spellings.setdefault(fold_category(name), name)
    return list(spellings.values())


def join_categories(names: Iterable[str]) -> str:
    """Return a text that `split_categories` splits into these categories."""
    return ", ".join(map(_escape, names))


def format_categories(categories: Sequence[str]) -> str:
    """Like `join_categories`, for a product's list: paths are written as paths."""
    names = drop_paths(categories)
    paths = [each.removeprefix(_PATH).split(" > ") for each in categories if _is_path(each)]
    texts = [" > ".join(map(_escape, path)) for path in paths]
    loose = [_escape(name) for name in names if not any(name in path for path in paths)]
    for parts in ([*texts, *loose], [*loose, *texts], [*map(_escape, names), *texts]):
        if not paths or split_categories(", ".join(parts)) == list(categories):
            return ", ".join(parts)
    return join_categories(categories)


def _escape(name: str) -> str:
    return re.sub(r"[\\,>|;]", r"\\\g<0>", unicodedata.normalize("NFKC", name))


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
