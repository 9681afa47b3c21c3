"""The notes that qualify a recommendation."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from dynamo.model.stale_reads import OWN_WRITES_WARNING
from dynamo_bench.tuning.live import evidence
from dynamo_bench.tuning.live.candidates import Candidate, Ranking
from dynamo_bench.tuning.live.cluster import LiveCluster
from dynamo_bench.tuning.live.comparison import format_settings
from dynamo_bench.tuning.live.layouts import find_layout
from dynamo_bench.tuning.live.question import Question
from dynamo_bench.tuning.live.sizing import TrialSize
from dynamo_bench.tuning.requirements import StalenessLimit

RIVALS_SHOWN = 3


def list_notes(
    live: LiveCluster,
    question: Question,
    ranking: Ranking,
    best: Candidate | None,
    *,
    rivals: Sequence[Candidate],
    size: TrialSize | None,
    caveats: Sequence[str],
    scarcity: str,
) -> list[str]:
    """Return them with the most important first. `caveats` are those of the rehearsal."""
    tried = [each for each in ranking.candidates if each.choice.probed]
    staleness = [*_explain_staleness(live, ranking, best, tried, question.requirements.stale)]
    notes = [
        " ".join([*_explain_cluster(live, question), *caveats]),
        *staleness[:1],
        f"{OWN_WRITES_WARNING}." if best and not evidence.has_overlap(best.config) else "",
        scarcity,
        *_explain_shortfalls(size),
        *_explain_ties(live, best, rivals, question),
        *_explain_medians(best),
        question.demand.describe() if live.is_measured else "",
        size.compare_rate(question.demand.rate) if size else "",
        *_explain_method(live, size),
        *staleness[1:],
    ]
    return [note for note in notes if note]


def describe_setting(live: LiveCluster, question: Question) -> list[tuple[str, str]]:
    nodes = live.report.nodes
    name = next(filter(None, [each.status.cluster_name for each in nodes.values()]), "unnamed")
    cluster = f"{name}, with the nodes {', '.join(nodes)}"
    return [
        (
            "Cluster",
            f"planned, {find_layout(live.report).describe()}" if live.is_planned else cluster,
        ),
        ("Time", f"{datetime.now(UTC):%Y-%m-%d %H:%M} UTC"),
        ("Requirements", "; ".join(question.requirements.describe()) or "none given"),
    ]


def _explain_cluster(live: LiveCluster, question: Question) -> Iterator[str]:
    if live.report.rings.ring.holders == 1:
        yield "With one node, N=R=W=1 is the only choice."
    if live.is_measured and live.is_planned:
        yield (
            "The plan assumes that each `host` is a separate machine, and that new and moved nodes "
            "have their own hosts and the others' delays."
        )
    if live.is_measured and not live.exists:
        kind = "strong table" if question.strong else "table"
        yield f"There is no {kind} {question.table}; this is for a new one."
    if impaired := live.report.of_workers.list_impaired():
        yield f"Down or sick now: {', '.join(impaired)}. Each loss is counted on top of that."


def _explain_staleness(
    live: LiveCluster,
    ranking: Ranking,
    best: Candidate | None,
    tried: Sequence[Candidate],
    limit: StalenessLimit | None,
) -> Iterator[str]:
    """Yield first what decided: the proposal's verdict, unless others failed or were not tried."""
    risks = {evidence.UNCONFIRMED, evidence.STALER}
    if not (tried and limit) and any(risks & {*each.lacks} for each in ranking.rows):
        step = "confirm the limit" if limit else "state a limit (--stale) and confirm it"
        step = f"{step} with --trial on the cluster" if live.is_measured else "pass --stale"
        yield f"For staler but faster quorums, {step}."
    rejected = {each.config for each in ranking.candidates if each.lacks}

    def rate_interest(each: Candidate) -> tuple[bool, bool, bool]:
        config = each.config
        is_proposed = best is not None and config == best.config
        is_plain = evidence.has_overlap(config) and config not in rejected
        return is_plain, not is_proposed, config != ranking.present.config

    for each in sorted(tried, key=rate_interest):
        yield from evidence.explain_probes(each, limit)


def _explain_shortfalls(size: TrialSize | None) -> Iterator[str]:
    if size and size.is_behind:
        yield (
            f"The trial fell behind (requests per second: {size.describe_rate()}). Its latencies "
            "include the wait for a request's turn; lower --rate to measure them without it."
        )
    if size and size.shortfall:
        yield f"The trial was planned for {size.seconds:g} s. {size.shortfall}"


def _explain_method(live: LiveCluster, size: TrialSize | None) -> Iterator[str]:
    where = f"a client on this machine{f', in {live.region},' if live.region else ''}"
    if size:
        yield f"The trial's figures are what {where} measured on scratch tables."
        if live.table.spec is not None:
            yield "The trial leaves out the cost of indexes, change logs and transactions."
    elif live.is_measured:
        remedy = "" if live.is_planned else "; --trial measures them"
        yield f"Latencies are modelled for {where} from the nodes' delays{remedy}."


def _explain_medians(best: Candidate | None) -> Iterator[str]:
    for operation, low_ms, high_ms in best.choice.unsteady if best else ():
        yield (
            f"The proposed {operation} median lies between a faster and a slower group of "
            f"requests; expect {low_ms:,.1f} to {high_ms:,.1f} ms, depending on the keys in use."
        )


def _explain_ties(
    live: LiveCluster, best: Candidate | None, rivals: Sequence[Candidate], question: Question
) -> Iterator[str]:
    if best and rivals:
        others = "; ".join(format_settings(each.config) for each in rivals[:RIVALS_SHOWN])
        others += "; …" * (len(rivals) > RIVALS_SHOWN)
        remedy = "raise --rate or --seconds" if question.trial else "use --trial"
        remedy = "retry after more traffic" if best.overall or live.is_planned else remedy
        remedy = "sweep for longer" if best.choice.source == "sweep" else remedy
        yield (
            f"The measurements are too noisy to rank {format_settings(best.config)} against "
            f"{others}. For more samples, {remedy}."
        )
