"""The HTML report of `tune` for a running cluster."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from math import isfinite

from dynamo.model.stale_reads import format_share, is_never_stale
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
    """Yield the recommendation, with its gains and its costs against `other`."""
    yield render_heading(headline)
    if proposed is None:
        yield render_paragraph("The list of candidates shows what each lacks.")
        return
    keep = "No other settings that qualify are measurably faster."
    yield render_paragraph(f"`{command}`" if command else keep)
    if other:
        settings = format_settings(other.candidate.config)
        yield render_paragraph(f"Compared with the {other.title} settings, {settings}:")
        changes = [*_list_differences(proposed, other)]
        lines = [
            (lead, "; ".join(text for is_gain, text in changes if is_gain == wanted))
            for lead, wanted in (("Gains:", True), ("Costs:", False))
        ]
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
            format_settings(each.config),
            format_figure(each.choice.read_p99_ms, ",.2f"),
            format_figure(each.choice.write_p99_ms, ",.2f"),
            each.choice.describe_source(),
            each.describe_staleness(),
            "; ".join(each.lacks),
        ]
        for rank, title, each in shown
    ]
    headers = ["", "settings", "read p99 ms", "write p99 ms", "from", "staleness", "unmet"]
    yield render_table(headers, rows, "For this client, best first", text_columns=(0, 1, 4, 5, 6))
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
            f"The leading candidates, with {source} latency, and modelled staleness right after a "
            "write. Lower and further left is better."
        )
        yield render_figure(name, f"{name} latency against staleness", caption, chart)


def _list_differences(proposed: Side, other: Side) -> Iterator[tuple[bool, str]]:
    """Yield whether each is a gain, and its text, which always describes the proposal."""
    one, two = proposed.candidate, other.candidate
    if two.lacks:
        yield True, f"meets the requirements (now: {', '.join(two.lacks)})"
    for name, share in ("read", 1.0), ("write", 0.0):
        own_ms, other_ms = (each.ranked.weigh_p99_ms(share) for each in (one, two))
        if own_ms != other_ms and not is_too_close(one.ranked, two.ranked, share):
            source = "trial" if one.ranked.probed and name not in one.choice.unmeasured else "model"
            text = f"a {name} p99 of {own_ms:,.2f} ms rather than {other_ms:,.2f} ms ({source})"
            yield own_ms < other_ms, text
    if has_overlap(one.config) != has_overlap(two.config):
        if has_overlap(one.config):
            is_sloppy = one.config.sloppy and not one.config.is_global
            caveat = ", unless they went to fallback nodes" * is_sloppy
            yield True, f"clients read their own writes without a session{caveat}"
        else:
            yield False, "clients need a session to read their own writes"
    elif is_never_stale(one.config) != is_never_stale(two.config):
        is_gain = is_never_stale(one.config)
        yield is_gain, f"{'no' if is_gain else 'a'} read can miss a write after a failure"
    if one.staleness.share != two.staleness.share:
        theirs = f"{format_share(two.staleness.share)} ({two.staleness.source})"
        is_gain = one.staleness.share < two.staleness.share
        yield is_gain, f"{one.describe_staleness()} rather than {theirs}"
    for is_gain, side, rest in (True, proposed, other), (False, other, proposed):
        survived = {unit: count for count, unit in rest.survives}
        for each in side.survives:
            if each.nodes_or_zones > survived.get(each.unit, 0):
                yield is_gain, f"{'survives' if is_gain else 'does not survive'} {each.describe()}"
    if (own := _count_copies(one)) != (others := _count_copies(two)):
        yield own < others, f"disk space for {own} copies rather than {others}"


def _count_copies(candidate: Candidate) -> int:
    return sum(count for _, count in candidate.config.regions) or candidate.config.n
