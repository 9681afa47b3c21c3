"""A gray-failure run reports every requirement that a fault misses, and no other."""

import asyncio
import time

import pytest
from typer.testing import CliRunner

from dynamo_bench.chaos.gray import report
from dynamo_bench.chaos.gray.catalog import DEFAULT_FAULTS, GrayFault, parse_faults
from dynamo_bench.chaos.gray.recorder import ALL, Recorder, Sample, Summary, summarize_groups
from dynamo_bench.chaos.gray.requests import GATEWAY, GRPC, INTERFACES
from dynamo_bench.chaos.gray.results import FaultResult, Overload
from dynamo_bench.chaos.load.neighbour import OverloadCounts
from dynamo_bench.cli.commands import app


def summarize(*odd: Sample) -> dict[str, Summary]:
    """Each interface has 100 requests of 10 ms, besides the odd ones."""
    usual = [Sample(0.0, interface, "get", 10.0) for interface in INTERFACES] * 100
    return summarize_groups([*usual, *odd])


HEALTHY = summarize()
FAILED = summarize(Sample(1.0, GRPC, "put", 10.0, "Unavailable", "no quorum"))
MET = FaultResult(GrayFault("freeze"), HEALTHY, HEALTHY, HEALTHY, {})
SHED = OverloadCounts(3000.0, 701.0, 1000, {"DeadlineExceeded": 10})


def test_p99_may_reach_twice_the_control_plus_the_margin() -> None:
    at_limit = summarize(*[Sample(0.0, GATEWAY, "get", 30.0)] * 2)
    assert not [*MET._replace(adapted=at_limit).list_misses()]
    above = MET._replace(adapted=summarize(*[Sample(0.0, GATEWAY, "get", 31.0)] * 2))
    assert [*above.list_misses()] == ["gateway p99 31 ms, limit 30 ms"]
    assert above.worst_interface == GATEWAY
    assert above.adapted[ALL].p99_ms == 10, "the other interfaces would have hidden it"


@pytest.mark.parametrize("period", ["control", "whole"])
def test_one_failed_request_is_a_miss(period: str) -> None:
    (miss,) = MET._replace(**{period: FAILED}).list_misses()
    assert "gRPC put: Unavailable: no quorum" in miss


@pytest.mark.parametrize(
    ("counts", "word"),
    [
        (SHED._replace(offered_per_s=2000.0), "offer"),
        (SHED._replace(goodput_per_s=700.0), "goodput"),
        (SHED._replace(other_failures={"late Overloaded": 11}), "prompt"),
    ],
)
def test_each_overload_requirement_is_checked(counts: OverloadCounts, word: str) -> None:
    (miss,) = MET._replace(overload=Overload(1000.0, counts)).list_misses()
    assert word in miss


def test_requests_may_fail_during_an_overload_but_not_afterwards() -> None:
    during = MET._replace(whole=FAILED, overload=Overload(1000.0, SHED))
    assert not [*during.list_misses()]
    assert [*during._replace(adapted=FAILED).list_misses()]


def test_markdown_has_a_row_per_fault_and_explains_each_gap() -> None:
    etcd = {"leader": Summary(9, 1.0, 2100.0, {"TimeoutError": 2}), "follower": HEALTHY[ALL]}
    wrong_clock = MET._replace(fault=GrayFault("clock-ahead"), whole=FAILED)
    lines = report.render_markdown([MET._replace(etcd=etcd), wrong_clock], {}).splitlines()
    assert lines[2:4] == [
        "| freeze | 0 of 400 | 10 | 10 / 10 | 2 / 2,100 | 0 / 10 | met |",
        "| clock-ahead | 1 of 401 | 10 | 10 / 10 | n/a | n/a | MISSED |",
    ]
    assert any("n/a for clock-ahead" in line for line in lines)


async def test_summary_waits_for_the_requests_in_flight() -> None:
    sent, released = asyncio.Event(), asyncio.Event()

    async def fail_when_released() -> None:
        sent.set()
        await released.wait()
        raise ConnectionError("reset")

    recorder, began_s = Recorder({"one": {"put": fail_when_released}}, 1000), time.monotonic()
    load = asyncio.create_task(recorder.run())
    await sent.wait()
    summary = asyncio.create_task(recorder.summarize({"period": (began_s, time.monotonic() + 1)}))
    await asyncio.sleep(0)
    released.set()
    found = (await summary)["period"][ALL]
    load.cancel()
    assert found.errors == {"ConnectionError": found.requests}


def test_default_faults_parse() -> None:
    assert tuple(fault.name for fault in parse_faults(DEFAULT_FAULTS)) == DEFAULT_FAULTS


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ("chaos --gray --faults wipe", "--faults"),
        ("chaos --gray --faults freeze+", "--faults"),
        ("chaos --gray --faults overload+table", "--faults"),
        ("chaos --gray --seconds 5", "--seconds"),
        ("chaos --gray --rate 2", "--rate"),
        ("chaos --gray --nodes 3", "--nodes"),
        ("chaos --no-etcd", "--no-etcd"),
        ("chaos --page table.md", "--page"),
        ("dynamodb-retail --sick-nodes --drill", "--drill"),
        ("dynamodb-retail --fault-seconds 3", "--fault-seconds"),
        ("large --strong --seconds 2", "--seconds"),
    ],
)
def test_options_that_do_not_apply_are_refused(arguments: str, named: str) -> None:
    result = CliRunner().invoke(app, arguments.split())
    assert result.exit_code == 2
    assert named in result.output
