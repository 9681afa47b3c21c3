"""An apostrophe keeps a cell from becoming a formula, a number or a date in a spreadsheet.

Invariant: `strip_guard(guard_text(text)) == text`. Other apostrophes, as in `'90s`, are text.
"""

import re

from dynamo_shop.domain.spreadsheets import escape_formula

_CONSTANT = re.compile(r"true|false|wahr|falsch|vrai|faux|#[a-z/0]+[!?]?", re.IGNORECASE)
_PART_OF_VALUE = re.compile(
    r"[aeptz年月日]|[ap]m|jan(uary?)?|feb(ruary?)?|mar(ch)?|märz?|mrz|apr(il)?|ma[iy]|jun[ei]?"
    r"|jul[iy]?|aug(ust)?|sep(t|tember)?|o[ck]t(ober)?|nov(ember)?|de[cz](ember)?|usd|eur|gbp|chf",
    re.IGNORECASE,
)


def guard_text(text: str) -> str:
    return f"'{text}" if _needs_guard(text) else text


def strip_guard(cell: str) -> str:
    return cell[1:] if cell.startswith("'") and _needs_guard(cell) else cell


def _needs_guard(text: str) -> bool:
    bare = text.lstrip("'")
    if escape_formula(bare) != bare or _CONSTANT.fullmatch(bare):
        return True
    words = (found[0] for found in re.finditer(r"[^\W\d_]+", bare))
    return all(map(_PART_OF_VALUE.fullmatch, words)) and bool(re.search(r"\d", bare))
