"""The shop on several zones: the loss of one, and the cost of a purchase."""

import json
from typing import Any

import pytest
from typer.testing import CliRunner

from dynamo_bench.cli.commands import app
from dynamo_bench.shop.buyers import Wait
from dynamo_bench.shop.zones.outage import Period, compute_availability


def run(command: str) -> Any:
    result = CliRunner().invoke(app, [*command.split(), "--json"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)


def test_interrupted_purchase_counts_against_the_outage() -> None:
    waits = [Wait(1, 5, True), Wait(9.5, 21.5, True), Wait(11, 14, False), Wait(30, 31, True)]
    assert compute_availability(waits, killed_s=10) == (Period(1, 0, 4), Period(3, 1, 12), 11.5)
    assert compute_availability(waits[-1:], killed_s=10).recovery_s == 0


@pytest.mark.long
@pytest.mark.integration
def test_two_zones_sell_and_pass_the_audit() -> None:
    result = run("chaos-shop --zone --clients 70 --seconds 24 --seed 2")
    assert len(result["killed"]) == 1
    assert result["availability"]["after"]["purchases"]


@pytest.mark.long
@pytest.mark.integration
def test_cost_of_a_purchase_is_measured() -> None:
    one, two = run("shop-growth --nodes 1,2 --rate 40 --seconds 2.5")["clusters"]
    assert one["purchases"] == two["purchases"] == 10
    assert one["purchase"]["messages"] == 0 < two["purchase"]["messages"]
