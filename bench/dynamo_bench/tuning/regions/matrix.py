"""Reads round trips from a matrix with a row per source region, as CSV or Markdown tables."""

import csv
import re
from itertools import combinations
from pathlib import Path
from statistics import fmean
from unicodedata import combining, normalize

from dynamo.model.placements import REGIONS_MAX
from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.numbers import parse_decimal
from dynamo.toolkit.inputs.text import read_text

BLANKS = ("", "-", "n/a")


def read_matrix(file: Path, regions: list[str]) -> str:
    """Return the round trips in the form `eu:us=80,…`.

    A matrix with gaps, or with more regions than a cluster can have, is cut down to `regions`.
    `West Europe` becomes `west-europe`, and both directions are averaged. Raises InputError.
    """
    lines = read_text(file).splitlines()
    separator = max("|\t;,", key=lambda each: sum(each in line for line in lines))
    taken: dict[frozenset[str], list[float]] = {}
    names: dict[str, None] = {}
    columns: list[str] = []
    for number, line in enumerate(lines, 1):
        text = line.strip().removeprefix("|").removesuffix("|") if separator == "|" else line
        first, *cells = [c.strip() for c in next(csv.reader([text], delimiter=separator))] or [""]
        if not cells and separator == "|":
            columns = []  # another table may follow
        if not any(cell.strip("-: ") for cell in cells):
            continue
        if not columns:
            columns = [*map(_name_region, cells)]
            continue
        if _name_region(first) in ("total", "sum"):
            continue
        if len(cells) != len(columns):
            problem = f"{len(cells)} round trips, but the header has {len(columns)} regions"
            raise InputError(str(file), number, problem)
        for column, cell in zip(columns, cells, strict=True):
            if cell.lower() not in BLANKS:
                try:
                    round_trip_ms = float(parse_decimal(cell.removesuffix("ms"), separator))
                except ValueError as error:
                    raise InputError(str(file), number, str(error)) from None
                if not all(pair := (_name_region(first), column)):
                    problem = f"name the row and the column of {cell} with Latin letters or digits"
                    raise InputError(str(file), number, problem)
                names |= dict.fromkeys(pair)
                if round_trip_ms:  # exports write 0 for a pair that was not measured
                    taken.setdefault(frozenset(pair), []).append(round_trip_ms)
    return _format_pairs(file, taken, [*names], regions)


def _format_pairs(
    file: Path, taken: dict[frozenset[str], list[float]], names: list[str], regions: list[str]
) -> str:
    is_whole = len(names) <= REGIONS_MAX and all(
        frozenset(at) in taken for at in combinations(names, 2)
    )
    kept = [name for name in names if is_whole or not regions or name in regions]
    pairs = [*combinations(dict.fromkeys([*kept, *regions]), 2)]
    if not pairs:
        raise InputError(str(file), None, "expected round trips between at least two regions")
    if missing := next((pair for pair in pairs if frozenset(pair) not in taken), None):
        problem = f"no round trip for {':'.join(missing)}; choose --users among {', '.join(names)}"
        raise InputError(str(file), None, problem)
    if left_out := len(names) - len(kept):
        warn(
            str(file),
            f"leaving out {left_out} of its regions; to consider one, add NAME=0 to --users",
        )
    return ",".join(f"{a}:{b}={fmean(taken[frozenset((a, b))])}" for a, b in pairs)


def _name_region(text: str) -> str:
    letters = (each for each in normalize("NFKD", text) if not combining(each))
    return re.sub(r"[^a-z0-9]+", "-", "".join(letters).lower()).strip("-")
