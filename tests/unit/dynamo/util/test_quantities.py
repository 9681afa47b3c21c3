"""Figures have no exponent, and rounding never turns a risk into a certainty."""

from math import inf, nan

from dynamo.model.stale_reads import StaleEstimate, format_share
from dynamo.util.quantities import format_decimal, format_percentage


def test_decimals_have_no_exponent() -> None:
    texts = {1662.4: "1,662", 999.7: "1,000", 99.99: "100", 8.333: "8.33", 2e-5: "0.00002"}
    texts |= {1.8e6: "1,800,000", -1.5: "-1.5", 0: "0", inf: "inf"}
    assert {value: format_decimal(value) for value in texts} == texts


def test_only_a_certainty_reads_0_or_100_percent() -> None:
    texts = {0: "0.0%", 0.00004: "0.004%", 0.25: "25.0%", 0.99996: "99.996%", 1: "100.0%", nan: "-"}
    assert {share: format_percentage(share, 1) for share in texts} == texts
    texts = {0: "0%", 2.4e-7: "0.000024%", 0.0491: "4.9%", 0.324: "32%", 0.997: "99.7%", 1: "100%"}
    assert {share: format_share(share) for share in texts} == texts


def test_a_bound_says_that_it_is_one() -> None:
    texts = {"upper bound": "at most 4.9%", "real gets": "at least 4.9%", "trial": "4.9%"}
    assert {source: StaleEstimate(0.049, source).describe_share() for source in texts} == texts
