"""The HTML report of `tune` for a running cluster."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from math import isfinite

from dynamo.model.stale_reads import format_share
from dynamo_bench.tuning.advice import is_too_close
from dynamo_bench.tuning.live.candidates import Candidate, Ranking
from dynamo_bench.tuning.live.comparison import Side, format_settings, list_rows
from dynamo_bench.tuning.live.evidence import has_overlap
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.reports.page import (
    render_figure,
    render_heading,
    render_list,
    render_page,
    render_paragraph,
    render_table,
)
from dynamo_bench.tuning.reports.sweep import Mark, plot_marks

CANDIDATES_SHOWN = 12
PLOTTED_MAX = 4


def render_handout(table: str, parts: Iterable[str]) -> str:
    return render_page(f"Settings for {table}", parts)


def render_verdict(
    headline: str, proposed: Side | None, other: Side | None, command: str | None
) -> Iterator[str]:
    """Yield the recommendation, with what it gains and what it gives up against `other`."""
    yield render_heading(headline)
    if proposed is None:
        yield render_paragraph("The list of candidates shows what each lacks.")
        return
    keep = "No other settings that qualify are measurably faster."
    yield render_paragraph(f"`{command}`" if command else keep)
    if other:
        settings = format_settings(other.candidate.config)
        yield render_paragraph(f"Compared with the {other.title} settings, {settings}:")
        gains, costs = _list_advantages(proposed, other), _list_advantages(other, proposed)
        lines = ("Gains:", "; ".join(gains)), ("Gives up:", "; ".join(costs))
        yield render_list((lead, f"{text or 'nothing measurable'}.") for lead, text in lines)


def render_context(setting: Sequence[tuple[str, str]], conditions: Sequence[str]) -> Iterator[str]:
    yield render_heading("Cluster and requirements")
    yield render_list((f"{label}:", text) for label, text in setting)
    if conditions:
        yield render_heading("When the figures hold")
        yield from map(render_paragraph, conditions)


def render_evidence(sides: Sequence[Side], ranking: Ranking, notes: Sequence[str]) -> Iterator[str]:
    yield render_heading("Evidence")
    if sides:
        headers = ["", *(side.title for side in sides)]
        yield render_table(headers, list_rows(sides), text_columns=range(len(headers)))
    yield from (render_paragraph(note, muted=True) for note in notes)
    yield render_heading("Candidates")
    titles = {side.candidate.config: side.title for side in sides}
    shown = [
        ("" if each.lacks else f"#{rank}", titles.get(each.config, ""), each)
        for rank, each in enumerate(ranking.candidates, 1)
        if rank <= CANDIDATES_SHOWN or each.config in titles
    ]
    rows = [
        [
            f"{rank} {title}".strip(),
            format_settings(config),
            format_figure(choice.read_p99_ms, ",.2f"),
            format_figure(choice.write_p99_ms, ",.2f"),
            "trial" if choice.probed else "model",
            format_share(choice.stale_after(0)),
            "; ".join(lacks),
        ]
        for rank, title, (config, choice, lacks, *_) in shown
    ]
    headers = ["", "settings", "read p99 ms", "write p99 ms", "from", "stale at once", "unmet"]
    yield render_table(headers, rows, "For this client, best first", text_columns=(0, 1, 4, 6))
    is_tried = any(each.choice.probed for each in ranking.candidates)
    plotted = [
        (f"{rank or title} R{each.config.r} W{each.config.w}".strip(), each)
        for at, (rank, title, each) in enumerate(shown)
        if (each.choice.probed if is_tried else title or at < PLOTTED_MAX)
    ]
    for name, share in ("Read", 1.0), ("Write", 0.0):
        yield from _render_chart(name, share, plotted, "measured" if is_tried else "modelled")


def _render_chart(
    name: str, read_share: float, plotted: Sequence[tuple[str, Candidate]], source: str
) -> Iterator[str]:
    """Candidates at the same point share a label."""
    marks: dict[tuple[float, float], Mark] = {}
    for label, (config, choice, *_) in plotted:
        if isfinite(p99_ms := choice.weigh_p99_ms(read_share)):
            point = choice.stale_after(0), p99_ms
            text = f"{marks[point].label}, {label}" if point in marks else label
            marks[point] = Mark(text, config.r, has_overlap(config), is_key=not marks)
    if marks:
        chart = partial(plot_marks, [*marks], [*marks.values()], "99th percentile, ms")
        caption = (
            f"The leading candidates, with {source} latency and modelled staleness. "
            "Lower and further left is better."
        )
        yield render_figure(name, f"{name} latency against staleness", caption, chart)


def _list_advantages(side: Side, other: Side) -> Iterator[str]:
    one, two = side.candidate, other.candidate
    if two.lacks and not one.lacks:
        yield f"meets the requirements (now: {', '.join(two.lacks)})"
    for name, share in ("read", 1.0), ("write", 0.0):
        own_ms, other_ms = (each.ranked.weigh_p99_ms(share) for each in (one, two))
        if own_ms < other_ms and not is_too_close(one.ranked, two.ranked, share):
            yield f"a {name} p99 of {own_ms:,.2f} ms rather than {other_ms:,.2f} ms"
    own, others = (each.choice.stale_after(0) for each in (one, two))
    if has_overlap(one.config) and not has_overlap(two.config):
        yield "clients read their own writes without a session"
    if own < others:
        yield f"{format_share(own)} stale right after a write rather than {format_share(others)}"
    survived = {unit: count for count, unit in other.survives}
    for each in side.survives:
        if each.nodes_or_zones > survived.get(each.unit, 0):
            yield f"survives {each.describe()}"
    if _count_copies(one) < _count_copies(two):
        yield f"disk space for {_count_copies(one)} copies rather than {_count_copies(two)}"


def _count_copies(candidate: Candidate) -> int:
    return sum(count for _, count in candidate.config.regions) or candidate.config.n
