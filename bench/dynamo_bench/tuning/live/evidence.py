"""Checks the model against the staleness that nodes have measured, and qualifies the advice."""

from collections.abc import Iterator, Sequence

from dynamo.config import TableConfig
from dynamo.model.stale_reads import (
    OWN_WRITES_WARNING,
    StaleShare,
    compute_interval,
    format_age,
    format_share,
)
from dynamo.operations.load.summary import Staleness
from dynamo_bench.tuning.live.candidates import Candidate, Ranking
from dynamo_bench.tuning.requirements import Requirements, StalenessLimit

UNCONFIRMED = "gives up R + W > N, unconfirmed"


def apply_measurements(
    ranking: Ranking, measured: Staleness | None, limit: StalenessLimit | None
) -> Ranking:
    """Reject the settings under which the table's real traffic exceeds the limit.

    The share of all gets can only understate the share after a write, so either can reject.
    The present settings get the benefit of the sampling error, and others do not.
    """
    if measured is None or limit is None:
        return ranking
    now = ranking.present.config
    figures = [("{} of all gets outdated by {}", measured.by_age, measured.by_age_at_r1)]
    if limit.after_ms is not None:
        wording = "up to {} stale {} after real writes"
        figures.insert(0, (wording, measured.after_write, measured.after_write_at_r1))

    def judge(candidate: Candidate) -> Candidate:
        for wording, own, at_r1 in figures:
            found = _select_age(_list_shares(candidate.config, now, own, at_r1), limit)
            if found and (found.low if candidate.config == now else found.share) > limit.share:
                problem = wording.format(format_share(found.share), format_age(found.age_ms))
                return candidate._replace(lacks=(*candidate.lacks, problem))
        return candidate

    return ranking.revise(judge)


def gives_up_overlap(table: TableConfig, now: TableConfig) -> bool:
    """Return whether reads could begin to miss writes, within a region or across regions."""
    becomes_local = now.is_global and not table.is_global and len(table.regions) > 1
    return becomes_local or (has_overlap(now) and not has_overlap(table))


def require_confirmation(
    candidate: Candidate, now: TableConfig, limit: StalenessLimit | None
) -> Candidate:
    """Reject a candidate that gives up R + W > N, unless a trial has confirmed a stated limit."""
    if candidate.lacks or not gives_up_overlap(candidate.config, now):
        return candidate
    is_confirmed = limit is not None and _is_confirmed(candidate, limit)
    return candidate if is_confirmed else candidate._replace(lacks=(UNCONFIRMED,))


def explain_measurements(
    now: TableConfig, measured: Staleness | None, limit: StalenessLimit | None
) -> Iterator[str]:
    if limit is None or now.is_strong:
        return
    if measured is None or not measured.write_samples:
        yield "The nodes sampled no writes of this table in the last minute."
        return
    lists = measured.after_write, measured.after_write_at_r1
    own, at_r1 = (_select_age(each, limit) or each[-1] for each in lists)
    yield (
        f"Of {measured.write_samples:,} real writes sampled in the last minute, a read "
        f"{format_age(own.age_ms)} later could miss at most {own.describe()}"
        + (f"; at R=1, {at_r1.describe()}." if now.r > 1 else ".")
    )


def explain_probes(candidate: Candidate, limit: StalenessLimit | None) -> Iterator[str]:
    """Give a trial's verdict on the limit. Overlapping quorums need no test."""
    config, choice = candidate.config, candidate.choice
    if limit is None or choice.probed is None or has_overlap(config):
        return
    stale, probes = choice.probed
    yield (
        f"The trial {'confirms' if _is_confirmed(candidate, limit) else 'does not confirm'} the "
        f"staleness limit at R={config.r} W={config.w}: {stale:,} of {probes:,} reads "
        f"{format_age(choice.probe_age_ms)} after a write missed it."
    )


def list_conditions(table: TableConfig, requirements: Requirements) -> Iterator[str]:
    """Say under which faults each promise holds."""
    yield "The latencies hold while the nodes and links stay as they are now."
    if not has_overlap(table):
        yield (
            "The staleness holds without faults, with a node down, and while a node catches up "
            "after a restart, a pause or a partition. It does not hold with a slow replica, in the "
            "first second of a partition, for a client that reaches no current owner, or during "
            "a catch-up with clients or nodes before 0.5.0."
        )
        yield f"{OWN_WRITES_WARNING}."
    elif table.sloppy and not table.is_global:
        yield (
            "Reads see every acknowledged write, also after a restart or with a slow replica, "
            "unless a failure made fallback nodes part of its quorum."
        )
    else:
        yield "Reads see every acknowledged write under any restart, pause or partition, or fail."
    if len(table.regions) > 1 and not table.is_global:
        yield "That applies within a region. Writes from other regions arrive after their lag."
    if requirements.tolerance:
        yield (
            f"The table survives the loss of {requirements.tolerance.describe()}, "
            "if the others have caught up from any earlier failure."
        )


def has_overlap(table: TableConfig) -> bool:
    return table.is_global or table.r + table.w > table.n


def _is_confirmed(candidate: Candidate, limit: StalenessLimit) -> bool:
    if candidate.choice.probed is None:
        return False
    stale, probes = candidate.choice.probed
    is_within = probes > 0 and compute_interval(stale / probes, probes)[1] <= limit.share
    return is_within or has_overlap(candidate.config)


def _list_shares(
    table: TableConfig, now: TableConfig, own: Sequence[StaleShare], at_r1: Sequence[StaleShare]
) -> Sequence[StaleShare]:
    """Return the measurements that `table` could not improve on."""
    if table == now:
        return own
    if has_overlap(table) or table.n - table.w < now.n - now.w:
        return ()
    return at_r1 if table.r == 1 else own if table.r <= now.r else ()


def _select_age(shares: Sequence[StaleShare], limit: StalenessLimit) -> StaleShare | None:
    return next((each for each in shares if each.age_ms >= (limit.after_ms or 0)), None)
