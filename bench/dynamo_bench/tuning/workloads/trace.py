"""Streams operation traces, and derives workloads from them in bounded memory.

`formats` parses the rows. Invoice files (`dynamo_bench.harness.retail.dataset`) count too.

The `trace` workload, which samples requests from the trace's statistics, records the popularity of
each of the 100,000 most popular keys, and treats all other keys as one pool.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path
from zlib import crc32

from dynamo.toolkit.inputs.errors import InputError
from dynamo.toolkit.inputs.source import open_source
from dynamo.toolkit.inputs.tables import read_table
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.retail import dataset
from dynamo_bench.harness.retail.accounts import parse_orders
from dynamo_bench.harness.workloads import Distribution, Workload
from dynamo_bench.harness.workloads.actions import Action, Profile
from dynamo_bench.harness.workloads.mixes import TRACE, build_mix_profile
from dynamo_bench.tuning.workloads import formats
from dynamo_bench.tuning.workloads.formats import HEADERS, META_HEADER, TraceRow
from dynamo_bench.tuning.workloads.shopping import SERVICES, TimedAction, trace_orders
from dynamo_bench.tuning.workloads.ycsb import read_ycsb

PROFILE_KEYS_MAX = 100_000
"""A profile keeps this many popular keys, and as many that stand for all the others."""
SPREAD_ROWS_MAX = 100_000
"""Rows of one second that are held in memory to spread them over it."""
SEEN_BITS = 1 << 28
"""With ten million keys, 2 % are wrongly taken as seen, and are missing from a replay."""


class BadTrace(CannotMeasure):
    """A trace file is invalid."""


def read_trace(file: Path | None = None, *, needs_times: bool = True) -> Iterator[TimedAction]:
    """Read a trace, by default the bundled invoices. Times count from its first row.

    Raises BadTrace, BadRetailFile or OSError.
    """
    file, first_s, latest_s = file or dataset.SAMPLE, None, 0.0
    try:
        for at_s, action, repeats in _read_rows(file):
            if at_s is None and needs_times:
                raise BadTrace(
                    f"{file} has no times; use `run --workload trace`, or replay it with --rate"
                )
            first_s = (at_s or 0.0) if first_s is None else first_s
            latest_s = max(latest_s, (at_s or 0.0) - first_s)
            for _ in range(repeats):
                yield latest_s, action
    except InputError as error:
        raise BadTrace(str(error)) from None
    if first_s is None:
        raise BadTrace(f"{file} has no operations")


def pace_trace(
    file: Path | None, seconds: float, speed_up: float | None, rate: float | None
) -> Iterator[TimedAction]:
    """Yield the first `seconds` of a replay: by the trace's times, or else evenly at `rate`."""
    for number, (at_s, action) in enumerate(read_trace(file, needs_times=bool(speed_up))):
        start_s = at_s / speed_up if speed_up else number / (rate or 1)
        if start_s >= seconds:
            return
        yield start_s, action


def derive_profile(actions: Iterable[Action]) -> Profile:
    """Derive the operation mix, key popularity and mean sizes. Misses and deletes have no size."""
    kinds, touched = Counter[str](), Counter[int]()
    sizes, sized = Counter[int](), Counter[int]()
    total_bytes = total_sized = 0
    for kind, key, size, _ in actions:
        kinds[kind] += 1
        touched[number := hash(key)] += 1
        if size:
            sizes[number] += size
            sized[number] += 1
            total_bytes, total_sized = total_bytes + size, total_sized + 1
        if len(touched) >= 2 * PROFILE_KEYS_MAX:
            touched = Counter(dict(touched.most_common(PROFILE_KEYS_MAX)))
            sizes, sized = (Counter({at: each[at] for at in touched}) for each in (sizes, sized))
    if not touched:
        raise BadTrace("the file has no operations of this workload")
    popular, usual = touched.most_common(PROFILE_KEYS_MAX), total_bytes / (total_sized or 1)
    means = [max(1, round(sizes[at] / sized[at] if sized[at] else usual)) for at, _ in popular]
    weights = [float(count) for _, count in popular]
    if rare := kinds.total() - sum(weights):
        rare_bytes = total_bytes - sum(sizes[at] for at, _ in popular)
        rare_sized = total_sized - sum(sized[at] for at, _ in popular)
        means += [
            max(1, round(rare_bytes / rare_sized if rare_sized else usual))
        ] * PROFILE_KEYS_MAX
        weights += [rare / PROFILE_KEYS_MAX] * PROFILE_KEYS_MAX
    return Profile({kind: count / kinds.total() for kind, count in kinds.items()}, means, weights)


def initial_items(actions: Iterable[Action]) -> Iterator[Action]:
    """Yield the items that must exist before the trace starts."""
    seen = bytearray(SEEN_BITS // 8)
    for action in actions:
        at, bit = divmod(crc32(action.key) % SEEN_BITS, 8)
        if not seen[at] & 1 << bit:
            seen[at] |= 1 << bit
            if action.kind in ("read", "update") and action.size:
                yield action


def _read_rows(file: Path) -> Iterator[TraceRow]:
    with open_source(file) as source:
        first = next(filter(str.strip, source.lines()), "") if source.format == "text" else ""
    with open_source(file) as source:
        if formats.is_twitter(first):
            yield from _spread(formats.parse_twitter(source.name, source.lines()))
            return
        table = read_table(source, *HEADERS, META_HEADER, dataset.HEADER)
        if header := next(filter(table.has, HEADERS), None):
            yield from formats.parse_own(table, header)
            return
        if table.has(META_HEADER):
            yield from _spread(formats.parse_meta(table))
            return
    yield from (TraceRow(*each) for each in trace_orders(parse_orders(dataset.read_rows(file))))


def _spread(rows: Iterator[TraceRow]) -> Iterator[TraceRow]:
    """Spread the rows of each whole second over that second."""
    for second, group in groupby(rows, attrgetter("at_s")):
        if second is not None:
            held = list(islice(group, SPREAD_ROWS_MAX))
            yield from (row._replace(at_s=second + at / len(held)) for at, row in enumerate(held))
        yield from group  # noqa: B031 - the rows that were not held


def build_profile(
    name: Workload,
    keys: int,
    value_bytes: int | None = None,
    distribution: Distribution | None = None,
    file: Path | None = None,
) -> Profile:
    """Build the profile of any workload except `replay`; None selects its default.

    Raises BadTrace, BadRetailFile or OSError.
    """
    try:
        if name == TRACE and file and (ycsb := read_ycsb(file)):
            return build_mix_profile(ycsb.mix, keys, value_bytes, distribution)
    except InputError as error:
        raise BadTrace(str(error)) from None
    if name in (TRACE, *SERVICES):
        prefix = b"" if name == TRACE else f"{name} ".encode()
        return derive_profile(
            action
            for _, action in read_trace(file, needs_times=False)
            if action.key.startswith(prefix)
        )
    return build_mix_profile(name, keys, value_bytes, distribution)
