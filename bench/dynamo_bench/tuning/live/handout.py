"""The HTML report of `tune` for a running cluster."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from math import isfinite

from dynamo.config import TableConfig
from dynamo.model.stale_reads import is_never_stale
from dynamo_bench.tuning.advice import RANKING_ORDER, is_too_close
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
from dynamo_bench.tuning.reports.sweep import STALE_MIN, Mark, plot_marks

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


def render_evidence(
    sides: Sequence[Side], ranking: Ranking, notes: Sequence[str], tails: Sequence[str] = ()
) -> Iterator[str]:
    """`tails` has the operations whose p99.9 is shown too."""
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
            *(format_figure(each.choice.get_p999_ms(name), ",.2f") for name in tails),
            each.choice.describe_source(),
            each.describe_staleness(),
            "; ".join(each.lacks),
        ]
        for rank, title, each in shown
    ]
    figures = ["read p99 ms", "write p99 ms", *(f"{name} p99.9 ms" for name in tails)]
    headers = ["", "settings", *figures, "from", "staleness", "unmet"]
    text_columns = [at for at, header in enumerate(headers) if header not in figures]
    is_regional = ranking.present.overall is not None
    order = "The best for all users comes first." if is_regional else RANKING_ORDER
    caption = f"The figures are for this client. {order}"
    yield render_table(headers, rows, caption, text_columns=text_columns)
    is_tried = any(each.choice.probed for each in ranking.candidates)
    plotted = [
        (_name_point(rank or title, each.config), each)
        for at, (rank, title, each) in enumerate(shown)
        if (each.choice.probed if is_tried else title or at < PLOTTED_MAX)
    ]
    for name, share in ("Read", 1.0), ("Write", 0.0):
        yield from _render_chart(name, share, plotted, "measured" if is_tried else "modelled")


def _name_point(row_name: str, config: TableConfig) -> str:
    """Only the settings identify a row that has neither a rank nor a title."""
    return f"{row_name} R{config.r} W{config.w}" if row_name else format_settings(config)


def _render_chart(
    name: str, read_share: float, plotted: Sequence[tuple[str, Candidate]], source: str
) -> Iterator[str]:
    """Plot the figures of the candidates' table. Candidates at the same point share a label."""
    marks: dict[tuple[float, float], Mark] = {}
    for label, each in plotted:
        if isfinite(p99_ms := each.choice.weigh_p99_ms(read_share)):
            config, staleness = each.config, each.staleness
            point = max(staleness.share, STALE_MIN), p99_ms
            share = f" ({staleness.describe_share()})" if staleness.share else ""
            earlier = f"{marks[point].label.removesuffix(share)}, " if point in marks else ""
            text = earlier + label + share
            marks[point] = Mark(text, config.r, has_overlap(config), is_key=not marks)
    if marks:
        x_label = f"stale reads {plotted[0][1].age or 'in the trace'}"
        chart = partial(
            plot_marks, [*marks], [*marks.values()], "99th percentile, ms", x_label=x_label
        )
        caption = (
            f"The leading candidates of the table above, with {source} latency. "
            "Lower and further left is better."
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
    if two.config.sloppy and not one.config.sloppy:
        yield False, "no fallback nodes, so a request fails if too few of its owners are up"
    lower, higher = sorted((one.staleness, two.staleness), key=lambda each: each.share)
    is_proven = higher.source != "upper bound" and lower.source != "real gets"
    # A bound may hide any smaller or larger share, so it shows a possible cost, but no gain.
    if lower.share != higher.share and (is_proven or higher is one.staleness):
        theirs = f"{two.staleness.describe_share()} ({two.staleness.source})"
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
