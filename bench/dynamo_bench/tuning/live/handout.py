"""The HTML report of `tune`."""

from collections.abc import Iterator, Sequence
from functools import partial
from math import isfinite

from dynamo.config import TableConfig
from dynamo.model.stale_reads import is_never_stale
from dynamo_bench.tuning.advice import RANKING_ORDER, is_too_close
from dynamo_bench.tuning.live.candidates import Candidate, Ranking
from dynamo_bench.tuning.live.comparison import Side, format_settings, list_rows
from dynamo_bench.tuning.live.evidence import has_overlap
from dynamo_bench.tuning.live.recommendation import Recommendation
from dynamo_bench.tuning.live.rehearsing import COUNTS, RehearsalReport
from dynamo_bench.tuning.pbs.report import format_figure
from dynamo_bench.tuning.rehearsal.chart import Lane, plot_outage
from dynamo_bench.tuning.reports.page import (
    render_code,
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


def render_handout(advice: Recommendation, table: str) -> str:
    """Return the page: the verdict and a chart first, and then what they rest on."""
    notes = [*advice.notes, *advice.offer, *advice.details]
    other = advice.present if advice.command else advice.alternative
    parts = [render_paragraph(f"Settings for {table}", muted=True)]
    if advice.next_step:
        parts += map(render_paragraph, advice.next_step.describe())
    if advice.action:
        parts.append(render_code(advice.action))
    elif advice.proposed:
        parts.append(render_paragraph("No other settings that qualify are measurably faster."))
    charts = [*render_charts(advice.sides, advice.ranking)]
    if advice.rehearsal:
        parts += _render_rehearsal(advice.rehearsal, advice.sides)
    else:
        parts += charts
        charts = []
    if advice.proposed and other:
        parts += render_changes(advice.proposed, other)
    if advice.sides:
        headers = ["", *(side.title for side in advice.sides)]
        rows = list_rows(advice.sides)
        parts.append(render_table(headers, rows, text_columns=range(len(headers))))
    parts += (render_paragraph(note, muted=True) for note in notes)
    parts += render_context(advice.setting, advice.conditions)
    parts += [*render_candidates(advice.sides, advice.ranking, advice.tails), *charts]
    return render_page(advice.headline, parts)


def render_changes(proposed: Side, other: Side) -> Iterator[str]:
    """Yield the proposal's gains and costs."""
    yield render_heading(f"Compared with the {other.title} settings")
    changes = [*_list_differences(proposed, other)]
    lines = [
        (lead, "; ".join(text for is_gain, text in changes if is_gain == wanted))
        for lead, wanted in (("Gains:", True), ("Costs:", False))
    ]
    yield render_list((lead, f"{text or 'nothing measurable'}.") for lead, text in lines)


def _render_rehearsal(report: RehearsalReport, sides: Sequence[Side]) -> Iterator[str]:
    titles = {side.candidate.config: f" ({side.title})" for side in sides}
    rehearsal, verdicts = report.rehearsal, report.verdicts
    for at, outage in enumerate(rehearsal.outages):
        lanes = [
            Lane(
                format_settings(each.table) + titles.get(each.table, ""),
                each.describe(),
                bool(each.observed),
                each.outcome.observations[at],
            )
            for each in verdicts
        ]
        caption = (
            "Requests to a local copy of the cluster, by when they began. None began during a gap. "
            "No real node stopped."
        )
        chart = partial(plot_outage, lanes, outage.name, rehearsal.phase_s)
        yield render_figure(f"outage{at}", f"Without {outage.name}", caption, chart)
    headers, *rows = report.list_rows(has_latencies=True)
    caption = (
        f'The counts are "{COUNTS}". Stale reads include those provoked at the kill, which the '
        "chart omits. The latencies are the copy's in the outage, not the cluster's."
    )
    yield render_table(headers, rows, caption, text_columns=(0, 1, 2))


def render_context(setting: Sequence[tuple[str, str]], conditions: Sequence[str]) -> Iterator[str]:
    yield render_heading("Cluster and requirements")
    yield render_list((f"{label}:", text) for label, text in setting)
    if conditions:
        yield render_heading("When the figures hold")
        yield from map(render_paragraph, conditions)


def _list_shown(sides: Sequence[Side], ranking: Ranking) -> list[tuple[str, str, Candidate]]:
    """Return the leading candidates, each after its rank and its title, if it has them."""
    titles = {side.candidate.config: side.title for side in sides}
    return [
        ("" if each.lacks else f"#{rank}", titles.get(each.config, ""), each)
        for rank, each in enumerate(ranking.candidates, 1)
        if rank <= CANDIDATES_SHOWN or each.config in titles
    ]


def render_candidates(
    sides: Sequence[Side], ranking: Ranking, tails: Sequence[str] = ()
) -> Iterator[str]:
    """`tails` has the operations whose p99.9 is shown too."""
    yield render_heading("Candidates")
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
        for rank, title, each in _list_shown(sides, ranking)
    ]
    figures = ["read p99 ms", "write p99 ms", *(f"{name} p99.9 ms" for name in tails)]
    headers = ["", "settings", *figures, "from", "staleness", "unmet"]
    text_columns = [at for at, header in enumerate(headers) if header not in figures]
    is_regional = ranking.present.overall is not None
    order = "The best for all users comes first." if is_regional else RANKING_ORDER
    caption = f"The figures are for this client. {order}"
    yield render_table(headers, rows, caption, text_columns=text_columns)


def render_charts(sides: Sequence[Side], ranking: Ranking) -> Iterator[str]:
    is_tried = any(each.choice.probed for each in ranking.candidates)
    plotted = [
        (_name_point(rank or title, each.config), each)
        for at, (rank, title, each) in enumerate(_list_shown(sides, ranking))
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
            f"The leading candidates, with {source} latency. Lower and further left is better."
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
