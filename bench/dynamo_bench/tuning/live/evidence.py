"""Checks the model against the staleness that nodes have measured, and qualifies the advice."""

from collections.abc import Iterator, Sequence
from math import ceil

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

CLEAN_SAMPLES = 3.84
"""Divided by a share: the samples, all fresh, that put the 95 % interval below that share."""


def apply_measurements(
    ranking: Ranking, measured: Staleness | None, limit: StalenessLimit | None
) -> Ranking:
    """Reject the settings under which the table's real reads exceed the limit.

    The present settings get the benefit of the sampling error, and others do not.
    """
    if measured is None or limit is None:
        return ranking
    now = ranking.present.config

    def judge(candidate: Candidate) -> Candidate:
        found = _select_age(_list_shares(candidate.config, now, measured), limit)
        if found is None or (found.low if candidate.config == now else found.share) <= limit.share:
            return candidate
        problem = f"{format_share(found.share)} of real reads stale by {format_age(found.age_ms)}"
        return candidate._replace(lacks=(*candidate.lacks, problem))

    pairs = sorted(
        zip(ranking.rows, map(judge, ranking.candidates), strict=True),
        key=lambda pair: len(pair[1].lacks),
    )
    rows = [row._replace(lacks=each.lacks) for row, each in pairs]
    return Ranking(rows, [each for _, each in pairs], judge(ranking.present))


def explain_measurements(
    now: TableConfig, measured: Staleness | None, limit: StalenessLimit | None
) -> Iterator[str]:
    if limit is None or now.is_strong:
        return
    if measured is None:
        yield "The nodes sampled no reads of this table in the last minute; staleness is modelled."
        return
    own, at_r1 = (
        _select_age(each, limit) or each[-1] for each in (measured.by_age, measured.by_age_at_r1)
    )
    yield (
        f"Of {measured.samples:,} real reads sampled in the last minute, {own.describe()} were "
        f"stale by {format_age(own.age_ms)} or more"
        + (f"; at R=1, {at_r1.describe()} would have been." if now.r > 1 else ".")
        + " That is too few to confirm the limit at R=1." * (at_r1.low <= limit.share < at_r1.high)
    )


def explain_probes(best: Candidate, limit: StalenessLimit | None) -> Iterator[str]:
    """Say if a trial could not test the limit. Overlapping quorums need no test."""
    if limit is None or best.choice.probed is None or has_overlap(best.config):
        return
    stale, probes = best.choice.probed
    quorums = f"at R={best.config.r} W={best.config.w}"
    if not probes or compute_interval(0.0, probes)[1] > limit.share:
        needed = f"{ceil(CLEAN_SAMPLES / limit.share):,}" if limit.share else ""
        yield (
            f"The trial has too few reads to test a limit of {format_share(limit.share)} "
            f"{quorums}: it made {probes:,} right after a write"
            + (f", and needs {needed}. Raise --rate or --seconds." if needed else ".")
        )
    elif compute_interval(stale / probes, probes)[1] > limit.share:
        yield (
            f"The trial does not confirm the staleness limit {quorums}: {stale:,} of {probes:,} "
            "reads right after a write missed it, and later reads are only modelled."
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
    return table.r + table.w > table.n


def _list_shares(table: TableConfig, now: TableConfig, measured: Staleness) -> Sequence[StaleShare]:
    """Return the measurements that `table` could not improve on."""
    if table == now:
        return measured.by_age
    if has_overlap(table) or table.n - table.w < now.n - now.w:
        return ()
    return measured.by_age_at_r1 if table.r == 1 else measured.by_age if table.r <= now.r else ()


def _select_age(shares: Sequence[StaleShare], limit: StalenessLimit) -> StaleShare | None:
    return next((each for each in shares if each.age_ms >= (limit.after_ms or 0)), None)
