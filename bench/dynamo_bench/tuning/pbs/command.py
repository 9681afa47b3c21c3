"""`dynamo-bench predict`: what may be said and what it means.

numpy and the model are imported when the command runs, lest every other one wait for them.
"""

import json
from typing import TYPE_CHECKING, Annotated, Any

import typer
import uvloop

from dynamo_bench.harness.progress import steps
from dynamo_bench.reports import terminal as report
from dynamo_bench.tuning.pbs.report import cells_table, curves_table

if TYPE_CHECKING:
    from dynamo_bench.tuning.pbs.wars import Trials

VERIFY_S = 30.0

Fit = Annotated[
    str | None,
    typer.Option(
        metavar="NAME|FILE",
        help="Delays: lnkd-ssd, lnkd-disk, ymmr or wan, as published, or those of a file.",
    ),
]
Seeds = Annotated[
    str | None,
    typer.Option(metavar="HOST:PORT[,…]", help="A running cluster, by the delays it has noted."),
]
Verify = Annotated[
    bool,
    typer.Option("--verify", help="Start a cluster with delays, and hold the model against it."),
]
Seconds = Annotated[
    float | None,
    typer.Option(
        min=0,
        help="How long to watch a cluster. [default: with --seeds all since it started, "
        f"with --verify {VERIFY_S:.0f}]",
    ),
]


def predict(
    fit: Fit = None,
    seeds: Seeds = None,
    verify: Verify = False,
    seconds: Seconds = None,
    n: Annotated[int, typer.Option("--n", min=1, max=9, help="Replicas of an item.")] = 3,
    k: Annotated[int, typer.Option("--k", min=1, help="So many versions back is near enough.")] = 3,
    delay_ms: Annotated[
        float, typer.Option(min=20, help="With --verify: the mean of all delays between nodes.")
    ] = 50,
    trials: Annotated[
        int, typer.Option(min=1000, max=10_000_000, help="Writes and reads that are drawn.")
    ] = 500_000,
    seed: Annotated[int, typer.Option(min=0, help="Of all that the model draws.")] = 1,
    as_json: Annotated[
        bool, typer.Option("--json", help="One JSON object on stdout, nothing else.")
    ] = False,
) -> None:
    """Predict for every R and W how stale reads are, and how long operations take.

    Exit status: 0 done, 1 it failed, or the model does not hold (--verify), 2 wrong usage.
    """
    if sum((fit is not None, seeds is not None, verify)) != 1:
        raise typer.BadParameter("say one of --fit, --seeds and --verify")
    asked: dict[str, Any] = {"n": n, "trials": trials, "seed": seed}
    if verify:
        _verify({**asked, "mean_ms": delay_ms, "seconds": seconds or VERIFY_S}, as_json)
        return
    drawn = trials_of(fit, seeds, seconds, **asked)
    from dynamo_bench.tuning.pbs.wars import cells

    found = cells(drawn, k)
    if as_json:
        asked |= {"fit": fit, "seeds": seeds, "k": k}
        typer.echo(json.dumps({"cells": [cell.as_json() for cell in found], **asked}))
    else:
        report.console().print(cells_table(found, k))


def trials_of(
    fit: str | None, seeds: str | None, seconds: float | None, n: int, trials: int, seed: int
) -> "Trials":
    """Of one of the two. Raises BadParameter, CannotMeasure, DynamoError."""
    return (
        _of_fit(fit, n, trials, seed)
        if fit
        else _of_cluster(seeds or "", seconds or 0, n, trials, seed)
    )


def _of_fit(fit: str, n: int, trials: int, seed: int) -> "Trials":
    import numpy as np

    from dynamo_bench.tuning.pbs.fits import BadFit, fit_called
    from dynamo_bench.tuning.pbs.wars import wars

    try:
        return wars(fit_called(fit), n, trials, np.random.default_rng(seed))
    except BadFit as error:
        raise typer.BadParameter(str(error), param_hint="--fit") from None


def _of_cluster(seeds: str, seconds: float, n: int, trials: int, seed: int) -> "Trials":
    import numpy as np

    from dynamo_bench.tuning.pbs.measured import store_at
    from dynamo_bench.tuning.pbs.store import store_trials

    store = uvloop.run(store_at(seeds, n, seconds))
    return store_trials(store, trials, np.random.default_rng(seed))


def _verify(asked: dict[str, Any], as_json: bool) -> None:
    """Measure, show, and exit with 1 if the model does not hold."""
    from dynamo_bench.tuning.pbs.verify import RMSE_MAX, Plan, verify

    if asked["n"] < 2:
        raise typer.BadParameter("one replica has nobody to differ from", param_hint="--n")
    found = uvloop.run(verify(Plan(**asked), steps()))
    if as_json:
        typer.echo(json.dumps({"curves": [curve.as_json() for curve in found], **asked}))
    else:
        report.console().print(curves_table(found, RMSE_MAX))
    raise typer.Exit(0 if all(curve.rmse < RMSE_MAX for curve in found) else 1)
