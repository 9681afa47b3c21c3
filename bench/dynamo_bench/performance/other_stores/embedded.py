"""`dynamo-bench sync --embedded`: the embedded store beside sqlite3 and diskcache.

Each store runs in a fresh process, with one thread and 1 KiB values. All three sync every put or
batch. For that, sqlite3 and diskcache use SQLite's WAL with `synchronous=FULL`.

- import ms, open ms: importing the library; opening a store with one item, and reading it
- empty MB, loaded MB: the disk space of the closed store, with that item and after the run
- batched/s: items per second while 10,000 are loaded in batches of 100
- puts/s, gets/s: overwrites and checked reads of those items, one at a time, for `--seconds` each
- gets/s, busy: the same reads beside a thread that computes in Python; both rates of gets are also
  shown as a ratio to sqlite3's
"""

import asyncio
import json
import subprocess
import tempfile
from importlib.util import find_spec
from pathlib import Path
from statistics import median

from rich.table import Table
from rich.text import Text

from dynamo.toolkit.process.child import python_command
from dynamo_bench.harness import output
from dynamo_bench.harness.cluster import CannotMeasure
from dynamo_bench.harness.progress import create_step_logger
from dynamo_bench.harness.rounds import run_rounds
from dynamo_bench.performance.other_stores import embedded_probe
from dynamo_bench.performance.other_stores.adapter import INSTALL_HINT
from dynamo_bench.performance.other_stores.embedded_probe import (
    BATCH_ITEMS,
    KEYS,
    STORES,
    VALUE_BYTES,
)

LOAD_TIMEOUT_S = 300
COLUMNS = {
    "import_ms": ("import ms", ",.0f"),
    "open_ms": ("open ms", ",.1f"),
    "empty_mb": ("empty MB", ".2f"),
    "puts_per_s": ("puts/s", ",.0f"),
    "batched_puts_per_s": ("batched/s", ",.0f"),
    "gets_per_s": ("gets/s", ",.0f"),
    "busy_gets_per_s": ("gets/s, busy", ",.0f"),
    "loaded_mb": ("loaded MB", ".1f"),
}


def compare_embedded(rounds: int, seconds: float, directory: Path | None, as_json: bool) -> None:
    """Show each installed store's medians. Raises CannotMeasure."""
    names = [name for name, store in STORES.items() if find_spec(store.modules[0])]
    absent = {name: INSTALL_HINT for name in STORES if name not in names}

    async def measure(name: str) -> dict[str, float]:
        return await asyncio.to_thread(_measure, seconds, directory, name)

    samples = asyncio.run(run_rounds(rounds, names, measure, log=create_step_logger()))
    results = {
        name: {figure: median(each[figure] for each in samples[name]) for figure in COLUMNS}
        for name in names
    }
    table = Table("store", *output.numeric_columns(*(title for title, _ in COLUMNS.values())))
    for name, figures in results.items():
        table.add_row(name, *(format(figures[key], spec) for key, (_, spec) in COLUMNS.items()))
    settings = {name: STORES[name].settings for name in names}
    ratios = {
        figure: results["dynamo-kv"][figure] / results["sqlite3"][figure]
        for figure in ("gets_per_s", "busy_gets_per_s")
        if "sqlite3" in results
    }
    notes = [
        *(f"{COLUMNS[key][0]}: {ratio:.2f} times sqlite3's" for key, ratio in ratios.items()),
        "busy: beside a thread that computes in Python",
        f"one thread, {KEYS:,} keys, {VALUE_BYTES:,}-byte values, batches of {BATCH_ITEMS}",
        *(f"{name}: {text}" for name, text in settings.items()),
        *(f"not compared: {name}: {remedy}" for name, remedy in absent.items()),
    ]
    document = {"results": results, "rounds": samples, "settings": settings, "absent": absent}
    output.show_result(as_json, document | {"against_sqlite3": ratios}, table, *map(Text, notes))


def _measure(seconds: float, directory: Path | None, name: str) -> dict[str, float]:
    with tempfile.TemporaryDirectory(prefix="dynamo-bench-", dir=directory) as scratch:
        for arguments in ((), (str(seconds),)):
            command = python_command(embedded_probe.__name__, name, scratch, *arguments)
            timeout_s = LOAD_TIMEOUT_S + 3 * seconds
            done = subprocess.run(command, capture_output=True, text=True, timeout=timeout_s)
            if done.returncode:
                raise CannotMeasure(f"{name} failed: {done.stderr.strip()[-500:]}")
    figures: dict[str, float] = json.loads(done.stdout)
    return figures
