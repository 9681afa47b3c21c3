"""A file of operations: what an application did, line by line, as CSV (also .gz).

    at_s,operation,key,bytes
    0.000,read,alice,812           at_s: seconds since the first one, never less than before
    0.013,update,alice,840         operation: read, update, insert, or modify (read and write)
    0.021,modify,bob,95            bytes: of the value that was written or found, 0 for none

The invoices of a shop (`dynamo_bench.retail`) are one as well.
"""

import csv
import gzip
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO

from dynamo_bench import retail
from dynamo_bench.cluster import CannotMeasure
from dynamo_bench.retail_books import orders
from dynamo_bench.workloads.actions import Action, Profile
from dynamo_bench.workloads.shopping import Timed, shopping

HEADER = ["at_s", "operation", "key", "bytes"]
OPERATIONS = ("read", "update", "insert", "modify")


class BadTrace(CannotMeasure):
    """The file is no trace; the message says where and why."""


def timed(file: Path | None = None) -> Iterator[Timed]:
    """All operations of a trace; without a file those of the invoices that are kept here. Raises
    BadTrace, BadRetailFile, OSError."""
    file = file or retail.SAMPLE
    try:
        with _opened(file) as lines:
            if next(csv.reader(lines), []) == HEADER:
                yield from _operations(file, lines)
                return
    except (UnicodeDecodeError, EOFError, csv.Error) as error:
        raise BadTrace(f"{file} is no text of operations: {error}") from None
    if file.suffix != ".gz":
        raise BadTrace(f"{file}: the first line must be {','.join(HEADER)}")
    yield from shopping(orders(retail.read_rows(file)))


def profile_of(actions: Iterable[Action]) -> Profile:
    """What these operations come to: how often which kind, and which item; how large they are."""
    kinds, touched = Counter[str](), Counter[bytes]()
    sizes: defaultdict[bytes, int] = defaultdict(int)
    for kind, key, size, _ in actions:
        kinds[kind] += 1
        touched[key] += 1
        sizes[key] += size
    if not touched:
        raise BadTrace("the file has no operations of this workload")
    often = touched.most_common()
    return Profile(
        {kind: count / kinds.total() for kind, count in kinds.items()},
        [max(1, round(sizes[key] / count)) for key, count in often],
        [float(count) for _, count in often],
    )


def there_before(actions: Iterable[Action]) -> Iterator[Action]:
    """What must be in the store when they begin: items that are found before they are written."""
    met = set[bytes]()
    for action in actions:
        if action.key not in met:
            met.add(action.key)
            if action.kind in ("read", "update") and action.size:
                yield action


def _opened(file: Path) -> IO[str]:
    if file.suffix == ".gz":
        return gzip.open(file, "rt", encoding="utf-8", newline="")
    return file.open(encoding="utf-8", newline="")


def _operations(file: Path, lines: Iterable[str]) -> Iterator[Timed]:
    before_s = 0.0
    for number, fields in enumerate(csv.reader(lines), 2):
        try:
            at, operation, key, size = fields
            at_s, action = float(at), Action(operation, key.encode(), int(size or 0))
        except ValueError as error:
            raise BadTrace(f"{file}:{number}: {error}") from None
        if operation not in OPERATIONS or not at_s >= before_s or action.size < 0:
            raise BadTrace(
                f"{file}:{number}: {','.join(fields)} is none of {', '.join(OPERATIONS)}, or "
                "earlier than the line before"
            )
        before_s = at_s
        yield at_s, action
