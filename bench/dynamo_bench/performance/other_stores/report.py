"""Tables, JSON and the Markdown page of a store comparison."""

import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

from dynamo_bench.harness.machine import describe_machine
from dynamo_bench.performance.other_stores.adapter import StoreAdapter
from dynamo_bench.performance.other_stores.comparison import (
    LoadShape,
    ShapeSamples,
    StoreComparisonPlan,
    StoreResults,
    StoreSample,
)
from dynamo_bench.performance.paper.clusters import median_of
from dynamo_bench.performance.paper.document import Column, Section, Table, Value, join_sections

TITLE = "# Comparison with other stores"
PROVENANCE = re.compile("(?m)^Measured on .*")
COLUMNS = (
    Column("workload"),
    Column("store"),
    Column("batch × calls"),
    Column("ops/s", ",.0f"),
    Column("p50, ms", ",.1f"),
    Column("p99, ms", ",.1f"),
    Column("failed", ",.0f"),
    Column("client CPU", ".0%"),
    Column("client µs/op", ",.0f"),
    Column("server µs/op", ",.0f"),
)


def build_tables(
    results: StoreResults, stores: Sequence[StoreAdapter], plan: StoreComparisonPlan
) -> list[Table]:
    """Return the medians with single calls, those of each store's fastest shape, and settings."""
    single, best = [], []
    for workload in plan.workloads:
        for name, by_workload in results.items():
            samples = by_workload[workload]
            single.append([workload, name, *_build_row(samples, LoadShape(1, plan.in_flight))])
            best.append([workload, name, *_build_row(samples, _find_fastest(samples))])
    settings = [
        [store.name, store.writes, store.reads, store.chosen, _describe_batching(store)]
        for store in stores
    ]
    headers = ("a put is acknowledged when", "a get reads from", "non-default settings", "batches")
    return [
        Table("One call per operation", COLUMNS, single),
        Table("Each store at its fastest batch size", COLUMNS, best),
        Table("Settings", [Column(header) for header in ("store", *headers)], settings),
    ]


def build_json(results: StoreResults) -> dict[str, object]:
    """Return every round by store and workload: single calls as `figures`, and `batches`."""
    figures: dict[str, dict[str, list[object]]] = {name: {} for name in results}
    batches: dict[str, dict[str, list[object]]] = {name: {} for name in results}
    for name, by_workload in results.items():
        for workload, samples in by_workload.items():
            for shape, rounds in samples.items():
                rows = (figures if shape.batch_size == 1 else batches)[name]
                rows.setdefault(workload, []).extend(
                    {**shape._asdict(), **sample.as_json()} for sample in rounds
                )
    return {"figures": figures, "batches": batches}


def describe_method(plan: StoreComparisonPlan) -> str:
    return (
        "`dynamo-bench peers` runs each store as three servers, and one Python client process "
        f"reads and writes {plan.keys:,} items of {plan.value_bytes:,} bytes. The stores are "
        f"measured in turn, and the figures are medians of {plan.rounds} rounds of "
        f"{plan.seconds:g} s.\n\n"
        "In the tables, *batch × calls* is the number of items in each call, and the number of "
        "calls in flight. A latency is that of a whole call, even if the call has many items. "
        "Where *client CPU* approaches 100 %, the Python client limits the rate, and the servers "
        "could do more. To compare the servers alone, use *server µs/op*: the CPU time that the "
        "three servers together spend on each operation."
    )


def write_section(
    page: Path,
    heading: str,
    method: str,
    tables: Sequence[Table],
    absent: Mapping[str, str],
    machine: Mapping[str, object],
) -> None:
    """Add or replace one section of a Markdown page, and keep its other sections."""
    missing = "\n".join(f"- Not compared: {name}: {reason}" for name, reason in absent.items())
    sections = _parse_sections(page.read_text("utf-8") if page.exists() else "")
    text = "\n\n".join([f"## {heading}", method, *map(Table.as_markdown, tables), missing])
    sections[f"## {heading}"] = Section(text, describe_machine(machine))
    page.parent.mkdir(parents=True, exist_ok=True)
    page.write_text(join_sections(TITLE, list(sections.values())), "utf-8")


def _parse_sections(page: str) -> dict[str, Section]:
    """Return the sections by their first line. One without a provenance has that of the page."""
    head, *texts = re.split("(?m)^(?=## )", page)
    sections = {}
    for text in texts:
        found = PROVENANCE.search(text) or PROVENANCE.search(head)
        provenance = found[0] if found else ""
        sections[text.partition("\n")[0]] = Section(PROVENANCE.sub("", text), provenance)
    return sections


def _describe_batching(store: StoreAdapter) -> str:
    return store.batching.method if store.batching else "not measured"


def _find_fastest(samples: ShapeSamples) -> LoadShape:
    return max(samples, key=lambda shape: median(each.stats.ops_per_s for each in samples[shape]))


def _build_row(samples: ShapeSamples, shape: LoadShape) -> list[Value]:
    rounds: Sequence[StoreSample] = samples[shape]
    stats = [sample.stats for sample in rounds]
    server_us = [sample.server_us for sample in rounds if sample.server_us is not None]
    return [
        f"{shape.batch_size} × {shape.calls}",
        *(median_of(stats, name) for name in ("ops_per_s", "p50_ms", "p99_ms")),
        sum(sum(each.errors.values()) for each in stats),
        median(sample.client_cores for sample in rounds),
        median(sample.client_us for sample in rounds),
        median(server_us) if server_us else None,
    ]
