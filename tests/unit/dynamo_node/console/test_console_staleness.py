"""The summary of staleness on the quorum page."""

from dataclasses import replace

import pytest

from dynamo.config import TableConfig
from dynamo.model.stale_reads import StaleCounts
from dynamo.model.types import TableId
from dynamo.operations.load.summary import summarize_staleness
from dynamo_node.api.console.data.predictions import Forecast, QuorumPrediction, estimate_staleness

CART = TableConfig("cart", TableId(1), 3, 1, 2)
NEVER_STALE = Forecast("ready", quorums=(QuorumPrediction(1, 2, *[1.0] * 6, (), (0.0,) * 4),))


def count(stale, samples, unverified=0):
    return StaleCounts(samples, samples, samples, unverified, [stale] * 4, [stale] * 4)


@pytest.mark.parametrize("forecast", [NEVER_STALE, None])
@pytest.mark.parametrize(
    ("gets", "writes", "figure", "source"),
    [
        (count(0, 500), count(300, 1000), "at most 33%", "upper bound"),
        (count(250, 500), count(0, 1000), "at least 50%", "real gets"),
        (count(250, 500), count(0, 2), "at least 50%", "real gets"),
        (count(1, 2), count(0, 1000), "at most 0.38%", "upper bound"),
        (count(2, 2), None, "some", "too few samples"),
        (count(0, 500), count(1, 2), "some", "too few samples"),
        (count(0, 500), count(0, 2), "too few samples", ""),
        (count(0, 500), None, "too few samples", ""),
    ],
)
def test_the_measurement_comes_before_the_model(gets, writes, figure, source, forecast):
    summary, *_ = estimate_staleness(CART, summarize_staleness(gets, writes), forecast)
    assert (summary.figure, summary.source) == (figure, source)
    assert summary.modelled == (0 if forecast else None)


def test_strict_quorums_need_no_samples():
    measured = summarize_staleness(count(0, 2), None)
    summary, *_ = estimate_staleness(replace(CART, r=2, sloppy=False), measured, NEVER_STALE)
    assert (summary.figure, summary.source, summary.modelled) == ("0%", "strict quorums", None)


@pytest.mark.parametrize(("samples", "has_percentage"), [(2, False), (30, True)])
def test_a_percentage_needs_enough_samples(samples, has_percentage):
    measured = summarize_staleness(count(1, samples, unverified=1))
    for text in measured.by_age[0].describe(samples), measured.describe_unverified():
        assert ("%" in text) == has_percentage
