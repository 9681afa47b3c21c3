"""Gives the candidates the nodes' measurements, and says how far the advice is proven."""

from collections.abc import Iterator, Sequence

from dynamo.config import TableConfig
from dynamo.model.stale_reads import (
    StaleShare,
    compute_interval,
    format_age,
    is_never_stale,
)
from dynamo.operations.load.summary import Staleness
from dynamo_bench.tuning.choices import USUAL_N
from dynamo_bench.tuning.live.candidates import Candidate
from dynamo_bench.tuning.requirements import NEVER_STALE, UNBOUNDED, Requirements, StalenessLimit

UNCONFIRMED = "R + W <= N, unconfirmed"
STALER = "can miss more writes than the present settings, unconfirmed"


def add_measurements(
    candidate: Candidate, now: TableConfig, measured: Staleness | None, limit: StalenessLimit | None
) -> Candidate:
    """Attach those of the nodes' figures for the settings `now` that bound the candidate's.

    Staleness falls with age, so a lower bound may be for older writes, and an upper bound for
    younger ones.
    """
    if measured is None or limit is None:
        return candidate
    table, age_ms = candidate.config, limit.after_ms or 0
    outdated = _list_outdated(table, now, measured)
    bounds: Sequence[StaleShare] = ()
    if (table.n, table.regions) == (now.n, now.regions) and table.w >= now.w:
        bounds = measured.after_write if table.r >= now.r else measured.after_write_at_r1
    return candidate._replace(
        gets=next((each for each in outdated if each.age_ms >= age_ms), None),
        bound=min((each.high for each in bounds if each.age_ms <= age_ms), default=None),
    )


def find_risk(table: TableConfig, present: Candidate) -> str | None:
    """Return why a change to `table` needs a trial that confirms a limit, if it does.

    Settings that meet the requirements give up no freshness at all without one.
    """
    now = present.config
    becomes_local = now.is_global and not table.is_global and len(table.regions) > 1
    if becomes_local or (table != now and not has_overlap(table)):
        return UNCONFIRMED
    is_staler = _rate_exposure(table) > _rate_exposure(now)
    return STALER if is_staler and not present.lacks else None


def require_confirmation(
    candidate: Candidate, present: Candidate, limit: StalenessLimit | None
) -> Candidate:
    """Reject a candidate that has a risk, unless a trial has confirmed a stated limit."""
    risk = None if candidate.lacks else find_risk(candidate.config, present)
    if risk is None or (limit is not None and _is_confirmed(candidate, limit)):
        return candidate
    return candidate._replace(lacks=(risk,))


def explain_probes(candidate: Candidate, limit: StalenessLimit | None) -> Iterator[str]:
    """Give the verdict on the limit for settings that were probed."""
    config, choice, estimate = candidate.config, candidate.choice, candidate.staleness
    if limit is None or limit == NEVER_STALE or choice.probed is None or is_never_stale(config):
        return
    stale, probes = choice.probed
    quorums = f"N={config.n} " * (config.n != USUAL_N) + f"R={config.r} W={config.w}"
    quorums += " sloppy=false" * (not config.sloppy)
    count = f"{stale:,} of {probes:,} reads {format_age(choice.probe_age_ms)} after a write"
    if estimate.is_exceeded and estimate.source != "trial":
        yield (
            f"{quorums} exceeds the staleness limit: {candidate.describe_staleness()}. The trial, "
            f"in which {count} missed it, does not rule that out."
        )
    elif UNBOUNDED in candidate.lacks:
        yield f"{quorums} has {UNBOUNDED}. The trial, in which {count} missed it, had no faults."
    else:
        verdict = "confirms" if _is_confirmed(candidate, limit) else "does not confirm"
        yield f"The trial {verdict} the staleness limit at {quorums}: {count} missed it."


def list_conditions(table: TableConfig, requirements: Requirements) -> Iterator[str]:
    """Say under which faults each promise holds."""
    yield "The latencies hold while the nodes and links stay as they are now."
    if has_overlap(table) and (table.is_global or not table.sloppy):
        yield "Reads see every acknowledged write under any restart, pause or partition, or fail."
    else:
        scope = "It is for a client on this machine, without faults."
        if requirements.stale and requirements.tolerance and not table.regions:
            scope = (
                "It is for a client on this machine, and is modelled for the loss of "
                f"{requirements.tolerance.describe()} and the recovery."
            )
        cause = ", because fallback nodes are outside the overlap" if has_overlap(table) else ""
        yield (
            f"A read can miss a write{cause}. The staleness is an estimate. {scope} It does not "
            "hold with a replica that becomes slow, in the first second of a partition, or for a "
            "client that reaches no current owner."
        )
    if len(table.regions) > 1 and not table.is_global:
        yield "That applies within a region. Writes from other regions arrive after their lag."
    if table.allows_partial_reads:
        yield (
            f"With pr={table.pr}, a read succeeds with fewer than R owners. The small side of a "
            "partition then reads old values for as long as the partition lasts."
        )
    if requirements.tolerance:
        goal = "stays available after" if requirements.accepts_loss else "survives"
        yield (
            f"The table {goal} the loss of {requirements.tolerance.describe()}, "
            "if the others have caught up from any earlier failure."
        )


def has_overlap(table: TableConfig) -> bool:
    """Return whether quorums overlap within a region while no fallback node is used."""
    return table.is_global or table.r + table.w > table.n


def _rate_exposure(table: TableConfig) -> int:
    """Return 0 for strict overlap, 1 for sloppy overlap, and 2 if reads may also be partial.

    Without overlap, it is higher the further the quorums are apart.
    """
    if has_overlap(table):
        return table.uses_fallbacks + table.allows_partial_reads
    return 3 + table.n - table.r - table.w


def _is_confirmed(candidate: Candidate, limit: StalenessLimit) -> bool:
    if candidate.choice.probed is None:
        return False
    stale, probes = candidate.choice.probed
    is_within = probes > 0 and compute_interval(stale / probes, probes)[1] <= limit.share
    return is_within or not _rate_exposure(candidate.config)


def _list_outdated(
    table: TableConfig, now: TableConfig, measured: Staleness
) -> Sequence[StaleShare]:
    """Return the shares of outdated gets that `table` could not improve on."""
    if table == now:
        return measured.by_age
    if has_overlap(table) or table.n - table.w < now.n - now.w:
        return ()
    return measured.by_age_at_r1 if table.r == 1 else measured.by_age if table.r <= now.r else ()
