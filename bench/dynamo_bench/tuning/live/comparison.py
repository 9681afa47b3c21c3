"""The present and the proposed settings side by side, and the command that applies the change."""

from collections.abc import Sequence
from itertools import chain
from math import isfinite
from typing import Any, NamedTuple

from rich.table import Table
from rich.text import Text

from dynamo.config import TableConfig, format_regions
from dynamo.toolkit.staleness.wars import round_figure
from dynamo.util.quantities import format_percentage
from dynamo_bench.tuning.live.candidates import Candidate
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.requirements import FaultTolerance
from dynamo_bench.tuning.tails import count_scarce

LATENCIES = ("read_p50_ms", "read_p99_ms", "write_p50_ms", "write_p99_ms")
TAILS = ("read_p999_ms", "write_p999_ms")
_DEFAULTS = {
    "value_bytes_max": None,
    "siblings_max": None,
    "ttl": None,
    "compression": "none",
    "codec": None,
}


class Side(NamedTuple):
    """One column of the comparison."""

    title: str
    candidate: Candidate
    survives: Sequence[FaultTolerance]
    tails: Sequence[str] = ()
    """The operations whose p99.9 is shown."""
    accepts_loss: bool = False
    """Whether `survives` is only about availability."""

    def as_json(self) -> dict[str, Any]:
        config, choice, lacks, *_ = self.candidate
        stale, probes = choice.probed or (None, None)
        modelled = self.candidate.modelled or choice
        return {
            "settings": list_settings(config),
            **{name: round_figure(getattr(choice, name)) for name in LATENCIES + TAILS},
            "modelled": {name: round_figure(getattr(modelled, name)) for name in LATENCIES + TAILS},
            "read_samples": choice.read_samples,
            "write_samples": choice.write_samples,
            "p_stale_at_0": round_figure(choice.stale_after(0)),
            "source": choice.describe_source(),
            "staleness": describe_staleness(self.candidate),
            "stale_probes": stale,
            "probes": probes,
            "probe_age_ms": choice.probe_age_ms if choice.probed else None,
            "failed_share": choice.failed.get("none", 0.0),
            "survives": [f"{count}-{unit}" for count, unit in self.survives],
            "lacks": lacks,
        }

    def describe(self) -> dict[str, str]:
        config, choice, lacks, *_ = self.candidate
        cells = {"settings": format_settings(config)}
        for name in LATENCIES:
            cells[name.replace("_", " ")] = format_figure(getattr(choice, name), ",.2f")
        for name, error_ms in ("read", choice.read_error_ms), ("write", choice.write_error_ms):
            if error_ms:
                error = f"± {error_ms:,.2f}" if isfinite(error_ms) else "(few samples)"
                cells[f"{name} p99 ms"] += f" {error}"
        for name in self.tails:
            warning = " (few samples)" if count_scarce([choice], [name]) else ""
            cells[f"{name} p99.9 ms"] = format_figure(choice.get_p999_ms(name), ",.2f") + warning
        cells["latencies from"] = choice.describe_source()
        estimate, age = self.candidate.staleness, self.candidate.age or "in the trace"
        figure = f"{estimate.describe_share()} {estimate.when}".strip()
        cells[f"stale {age}"] = f"{figure} ({estimate.source})"
        if choice.failed.get("none"):
            cells["failed"] = format_percentage(choice.failed["none"], 1)
        survived = [
            each.describe()
            + " (except recent writes)" * (each.unit == "region" and not config.is_global)
            for each in self.survives
        ]
        label = "available without" if self.accepts_loss else "survives"
        return cells | {label: ", ".join(survived) or "nothing", "unmet": "; ".join(lacks)}


def describe_staleness(candidate: Candidate) -> dict[str, Any]:
    """Return the figure that the candidate was judged by, for JSON."""
    estimate = candidate.staleness
    return {"share": round_figure(estimate.share), "source": estimate.source, "when": estimate.when}


def list_settings(table: TableConfig) -> dict[str, Any]:
    """Return the settings that `tune` may change."""
    size = {"regions": dict(table.regions)} if table.regions else {"n": table.n}
    if table.is_strong:
        return size
    scope = {"quorum": table.quorum} if table.regions else {}
    quorums = {} if table.is_global else {"r": table.r, "w": table.w, "sloppy": table.sloppy}
    owners = {} if table.effective_pr is None else {"pr": table.effective_pr}
    return size | scope | quorums | owners


def format_settings(table: TableConfig) -> str:
    """Return them as arguments of `dynamo table alter`."""
    settings = list_settings(table)
    if table.regions:
        settings["regions"] = format_regions(table.regions).replace(" ", "")
    return " ".join(f"{name}={_format_value(value)}" for name, value in settings.items())


def format_command(name: str, table: TableConfig, *, exists: bool) -> str:
    if exists:
        return f"dynamo table alter {name} {format_settings(table)} --wait"
    return (
        f"dynamo table create {name} conflict_rule={table.conflict_rule} {format_settings(table)}"
    )


def format_definition(table: TableConfig) -> str:
    """Return the table's whole definition for cluster.yml."""
    other = {
        name: getattr(table, name)
        for name, usual in _DEFAULTS.items()
        if getattr(table, name) != usual
    }
    settings = {"id": table.id, **list_settings(table), "conflict_rule": table.conflict_rule}
    return f"tables:\n  {table.name}: {_format_value(settings | other)}\n"


def build_table(sides: Sequence[Side]) -> Table:
    table = Table("", *(side.title for side in sides), box=None, pad_edge=False)
    for row in list_rows(sides):
        table.add_row(*map(Text, row))
    return table


def list_rows(sides: Sequence[Side]) -> list[list[str]]:
    columns = [side.describe() for side in sides]
    labels = dict.fromkeys(chain(*sorted(columns, key=len, reverse=True)))
    rows = [[label, *(each.get(label, "") for each in columns)] for label in labels]
    return [row for row in rows if any(row[1:])]


def _format_value(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{k}: {_format_value(v)}" for k, v in value.items()) + "}"
    return str(value).lower() if isinstance(value, bool) else str(value)
