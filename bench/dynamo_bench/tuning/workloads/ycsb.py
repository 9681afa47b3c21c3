"""Reads the property files of YCSB's core workload.

These YCSB properties are used: the proportions of the operations, `recordcount`, `fieldcount`,
`fieldlength`, `maxscanlength`, `threadcount`, `target`, `maxexecutiontime` and
`requestdistribution`. The distribution may be `uniform`, `zipfian`, `latest`, `sequential`,
`hotspot` (with its two fractions) or `exponential` (with `.frac` and `.percentile`).
"""

import re
from itertools import islice
from math import isfinite
from pathlib import Path
from typing import NamedTuple, get_args

from dynamo.toolkit.inputs.errors import InputError, warn
from dynamo.toolkit.inputs.source import open_source
from dynamo_bench.harness.workloads import Distribution
from dynamo_bench.harness.workloads.mixes import HOT_SETS, HotSet, Mix

SHARES = {
    "readproportion": ("read", 0.95),
    "updateproportion": ("update", 0.05),
    "insertproportion": ("insert", 0.0),
    "scanproportion": ("scan", 0.0),
    "readmodifywriteproportion": ("modify", 0.0),
}
"""Each property's operation, and YCSB's default."""
OPTIONS = {
    "recordcount": "keys",
    "threadcount": "concurrency",
    "target": "rate",
    "maxexecutiontime": "duration",
}
"""The properties that stand for an option of `run`."""
DISTRIBUTIONS: tuple[Distribution, ...] = get_args(Distribution)
HOT_PROPERTIES = {
    "hotspot": ("hotspotdatafraction", "hotspotopnfraction", 1),
    "exponential": ("exponential.frac", "exponential.percentile", 100),
}
"""The properties that give a `HotSet`, and the second one's value for all requests."""
LINES_MAX = 10_000
_PROPERTY = re.compile(r"([^\s=:]+)\s*[=:]?\s*(.*)")
_TYPICAL = re.compile(rf"\s*(workload|{'|'.join([*SHARES, *OPTIONS])})\s*[=:]")


class YcsbWorkload(NamedTuple):
    mix: Mix
    options: dict[str, int]
    """By the name of an option of `run`."""


def read_ycsb(file: Path) -> YcsbWorkload | None:
    """Return None if it is not a property file. Raises InputError or OSError."""
    with open_source(file) as source:
        if source.format != "text":
            return None
        lines = [line[:1000] for line in islice(source.lines(), LINES_MAX)]
    if not any(map(_TYPICAL.match, lines)):
        return None
    found: dict[str, tuple[int, str]] = {}
    for number, line in enumerate(lines, 1):
        if (match := _PROPERTY.match(line.strip())) and match[1][0] not in "#!":
            found[match[1]] = number, match[2]

    def take(name: str, default: float, *, whole: bool = True) -> float:
        line, text = found.pop(name, (0, str(default)))
        try:
            if isfinite(value := int(text) if whole else float(text)) and value >= 0:
                return value
        except OverflowError, ValueError:
            pass
        kind = "whole number" if whole else "number"
        raise InputError(str(file), line, f"{name} must be a {kind} of 0 or more, not {text!r}")

    shares = {kind: take(name, usual, whole=False) for name, (kind, usual) in SHARES.items()}
    if not any(shares.values()):
        raise InputError(str(file), None, "all proportions are 0; raise one")
    at, name = found.pop("requestdistribution", (0, "uniform"))
    name = name.lower()
    if not (known := [each for each in DISTRIBUTIONS if each == name]):
        problem = f"requestdistribution {name!r} is not supported; use {', '.join(DISTRIBUTIONS)}"
        raise InputError(str(file), at, problem)
    hot = None
    if usual := HOT_SETS.get(known[0]):
        items, requests, whole = HOT_PROPERTIES[name]
        hot = HotSet(
            take(items, usual.items, whole=False),
            take(requests, usual.requests * whole, whole=False) / whole,
        )
        if name == "hotspot" and max(hot) > 1:
            raise InputError(str(file), at, f"{items} and {requests} must be at most 1")
        if name == "exponential" and not (hot.items and 0 < hot.requests < 1):
            problem = f"{items} must be above 0, and {requests} between 0 and 100"
            raise InputError(str(file), at, problem)
    value_bytes = int(take("fieldcount", 10) * take("fieldlength", 100))
    used = {kind: share for kind, share in shares.items() if share}
    mix = Mix(used, known[0], value_bytes, max(1, int(take("maxscanlength", 1000))), hot)
    options = {option: int(value) for name, option in OPTIONS.items() if (value := take(name, 0))}
    if unused := sorted(found.keys() - {"workload"}):
        warn(str(file), f"these properties have no effect: {', '.join(unused)}")
    return YcsbWorkload(mix, options)
