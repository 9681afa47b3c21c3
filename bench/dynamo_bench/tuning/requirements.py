"""What somebody wants of a table, and whether it gets it.

--read-p99 10ms   --write-p99 20ms   --stale 0.1%@100ms   --survive 1-node
"""

import re
from collections.abc import Iterator
from math import ceil
from typing import NamedTuple

from dynamo_bench.chaos.schedule import ZONES
from dynamo_bench.tuning.choices import Choice
from dynamo_bench.tuning.traffic import Traffic

MS = {"us": 0.001, "ms": 1.0, "s": 1000.0, "min": 60_000.0}
FAULT_OF = {"node": "node-down", "zone": "zone-cut"}
FAILED_MAX = 0.001
"""Of the operations while somebody is away: more, and the cluster has not survived it."""


class BadWant(ValueError):
    """A sentence about what would be understood."""


class Stale(NamedTuple):
    """At most this share of reads may miss a write."""

    share: float
    after_ms: float | None
    """Of those that begin so long after it; None: of all reads of the traffic."""


class Away(NamedTuple):
    """So many may be away."""

    nodes_or_zones: int
    of: str
    """`node` or `zone`."""


class Wants(NamedTuple):
    """None: no matter."""

    read_p99_ms: float | None = None
    write_p99_ms: float | None = None
    stale: Stale | None = None
    away: Away | None = None


def milliseconds(said: str) -> float:
    """10ms, 1.5s. Raises BadWant."""
    found = re.fullmatch(r"([0-9.]+)(us|ms|s|min)", said)
    try:
        if found:
            return float(found[1]) * MS[found[2]]
    except ValueError:
        pass
    raise BadWant(f"{said!r} is no time such as 10ms or 1.5s")


def staleness(said: str) -> Stale:
    """0.1%@100ms, or 0.1% of all reads. Raises BadWant."""
    share, at, after = said.partition("@")
    try:
        if share.endswith("%") and 0 <= float(share[:-1]) <= 100:
            return Stale(float(share[:-1]) / 100, milliseconds(after) if at else None)
    except ValueError:
        pass
    raise BadWant(f"{said!r} is no share of reads such as 0.1%@100ms")


def survival(said: str) -> Away:
    """1-node, 2-nodes, 1-zone. Raises BadWant."""
    found = re.fullmatch(r"(\d+)-(node|zone)s?", said)
    if not found:
        raise BadWant(f"{said!r} is none of 1-node, 2-nodes, 1-zone")
    return Away(int(found[1]), found[2])


def lacks(choice: Choice, wants: Wants, traffic: Traffic) -> Iterator[str]:
    """What it does not do, a few words each; nothing: it does all."""
    if (failed := choice.failed.get("none", 0.0)) > FAILED_MAX:
        yield f"{failed:.1%} fail"  # and have no latency
    for what, is_ms, most_ms in (
        ("read", choice.read_p99_ms, wants.read_p99_ms),
        ("write", choice.write_p99_ms, wants.write_p99_ms),
    ):
        if most_ms is not None and is_ms > most_ms:
            yield f"{what} p99 {is_ms:.3g} ms"
    if wants.stale:
        most, after_ms = wants.stale
        share = traffic.stale(choice) if after_ms is None else choice.stale_after(after_ms)
        if share > most:
            yield f"{share:.2%} stale" + ("" if after_ms is None else f" after {after_ms:g} ms")
    if wants.away:
        yield from _lost_with(choice, *wants.away)


def _lost_with(choice: Choice, away: int, of: str) -> Iterator[str]:
    """What ends when so many nodes or zones do: acknowledged writes, if these had all their copies;
    and reads and writes, as it was measured, or else by the copies that are left. Copies are spread
    over the zones. What a sloppy sweep survived by fallbacks, a strict table does not."""
    who = f"{away} {of}{'s' * (away > 1)}"
    lost = away if of == "node" else away * ceil(choice.n / ZONES)
    if choice.w <= lost:
        yield f"writes may be lost with {who}"
    failed = choice.failed.get(FAULT_OF[of]) if away == 1 else None
    if failed is not None and failed > FAILED_MAX:
        yield f"{failed:.1%} fail without {who}"
    elif (failed is None or choice.is_strict) and choice.n - lost < max(choice.r, choice.w):
        yield f"stops without {who}"
