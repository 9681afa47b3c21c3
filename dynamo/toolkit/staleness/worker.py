"""The subprocess behind the console's quorum page (dynamo_node.api.console.data.predictions).

stdin:  {"delays": {node: {peer: [[bound in ms or null, cumulative count], …]}}, "owners": [[node]]}
stdout: the fields of a `Forecast`
"""

import json
import math
import os
import sys
from typing import Any

import numpy as np

from dynamo.model.stale_reads import AGES_MS
from dynamo.toolkit.staleness.histograms import TooFewSamples, build_cluster_model
from dynamo.toolkit.staleness.store import simulate_cluster
from dynamo.toolkit.staleness.wars import predict_quorums

TRIALS = 200_000
CURVE_POINTS = 60
NICENESS = 10


def forecast(request: dict[str, Any]) -> dict[str, Any]:
    """Simulate the cluster and describe every R and W."""
    pages = {
        node: {
            peer: {math.inf if ms is None else ms / 1000: count for ms, count in buckets}
            for peer, buckets in delays.items()
        }
        for node, delays in request["delays"].items()
    }
    try:
        model = build_cluster_model(pages, request["owners"])
    except TooFewSamples as error:
        return {"state": "too few samples", "detail": str(error)}
    trials = simulate_cluster(model, TRIALS, np.random.default_rng(1))
    predictions = predict_quorums(trials, k=1)
    horizon_ms = max(1.0, *(each.t_visibility_999_ms for each in predictions))
    ages_ms = np.linspace(0, horizon_ms, CURVE_POINTS + 1)
    quorums = [
        {
            **each.as_json(),
            "stale_shares": trials.stale_shares(each.r, each.w, ages_ms).tolist(),
            "stale_by_age": trials.stale_shares(each.r, each.w, np.array(AGES_MS)).tolist(),
        }
        for each in predictions
    ]
    return {"state": "ready", "trials": TRIALS, "ages_ms": ages_ms.tolist(), "quorums": quorums}


if __name__ == "__main__":
    os.nice(NICENESS)
    json.dump(forecast(json.load(sys.stdin)), sys.stdout)
