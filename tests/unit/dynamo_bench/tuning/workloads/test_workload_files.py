"""Users' traces, YCSB property files and RTT matrices."""

from collections import Counter
from itertools import islice
from pathlib import Path

import numpy as np
import pytest
from samples.bench_samples import run_bench

from dynamo.toolkit.inputs.errors import InputError
from dynamo_bench.harness.workloads.actions import Action, generate_actions
from dynamo_bench.tuning.live.demand import read_demand
from dynamo_bench.tuning.regions.matrix import read_matrix
from dynamo_bench.tuning.workloads import trace
from dynamo_bench.tuning.workloads.trace import BadTrace, derive_profile, pace_trace, read_trace
from dynamo_bench.tuning.workloads.ycsb import read_ycsb

OWN = "timestamp,operation,key,bytes\n{},GET,a,5\n{},set,a,7\n{},delete,a,\n"


def write(directory: Path, text: str) -> Path:
    (directory / "file").write_text(text)
    return directory / "file"


@pytest.mark.parametrize(
    "text",
    [
        OWN.format(1700000000, 1700000000.5, 1700000001),
        OWN.format(1700000000000, 1700000000500, 1700000001000),
        OWN.format("2024-01-01T00:00:00Z", "2024-01-01T00:00:00.5Z", "2024-01-01T01:00:01+01:00"),
        "9,a,1,5,3,gets,0\n9,a,1,7,3,cas,60\n10,a,1,0,3,delete,0\n",
        "op_time,key,key_size,op,op_count,size\n9,a,1,GET,1,5\n9,a,1,SET,1,7\n10,a,1,DELETE,1,0\n",
    ],
)
def test_every_format_gives_the_same_trace(tmp_path: Path, text: str) -> None:
    assert list(read_trace(write(tmp_path, text))) == [
        (0, Action("read", b"a", 5)),
        (0.5, Action("update", b"a", 7)),
        (1, Action("delete", b"a", 0)),
    ]


def test_a_trace_without_times_has_a_profile_but_no_replay(tmp_path: Path) -> None:
    file = write(tmp_path, "key,op,size,op_count,key_size\na,GET,5,3,1\na,SET,5,1,1\n")
    assert trace.build_profile("trace", 1, file=file).mix == {"read": 0.75, "update": 0.25}
    with pytest.raises(BadTrace, match="no times"):
        list(read_trace(file))
    assert [at_s for at_s, _ in pace_trace(file, 0.25, None, 10)] == [0, 0.1, 0.2]


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("0,a,b,3,5,1,get,0\n0,a,1,5,1,sell,0\n", "line 2: unknown operation"),
        ("0,a,1,5,1,sell,0\n", "line 1: unknown operation"),
        ("n/a,a,1,5,1, GET,0\n", "line 1: 'n/a'"),
        (OWN.format(45352.41667, 45352.41669, 45365.4), "line 2: .* spreadsheet"),
    ],
)
def test_a_bad_row_is_named(tmp_path: Path, text: str, problem: str) -> None:
    with pytest.raises(BadTrace, match=problem):
        list(read_trace(write(tmp_path, text)))


def test_a_profile_is_bounded_and_keeps_hot_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trace, "PROFILE_KEYS_MAX", 10)
    keys = [key for number in range(500) for key in (b"hot", b"%d" % number)]
    weights = derive_profile(Action("read", key, 8) for key in keys).weights
    assert (len(weights), weights[0], sum(weights)) == (20, 500, pytest.approx(1000))


def test_misses_and_deletes_do_not_lower_the_value_size() -> None:
    actions = [Action("read", b"a", 0), Action("update", b"a", 90), Action("delete", b"b", 0)]
    assert derive_profile(actions).sizes == [90, 90]


def test_a_shrunk_profile_keeps_the_share_of_its_hot_keys() -> None:
    profile = trace.build_profile("ycsb-a", 1000)
    small = profile.shrink(10)
    assert (len(small.sizes), len(small.weights), small.weights[:5]) == (
        10,
        10,
        profile.weights[:5],
    )
    assert sum(small.weights) == pytest.approx(sum(profile.weights))


@pytest.mark.parametrize(
    ("properties", "items", "share"),
    [
        ("hotspot", range(20), 0.8),
        ("hotspot\nhotspotdatafraction=0.05\nhotspotopnfraction=0.5", range(5), 0.5),
        ("exponential\nexponential.frac=0.1\nexponential.percentile=90", range(90, 100), 0.9),
        ("sequential", range(30), 0.3),
    ],
)
def test_ycsb_distributions(tmp_path: Path, properties: str, items: range, share: float) -> None:
    file = write(tmp_path, f"readproportion=1\nrequestdistribution={properties}\n")
    profile = trace.build_profile("trace", 100, file=file)
    actions = islice(generate_actions(profile, 1, 1, np.random.default_rng(1)), 4000)
    counts = Counter(int(action.key.removeprefix(b"item")) for action in actions)
    assert sum(counts[at] for at in items) / 4000 == pytest.approx(share, abs=0.02)
    assert properties != "sequential" or [*counts] == [*range(100)]


@pytest.mark.parametrize(
    "properties", ["hotspot\nhotspotopnfraction=80", "exponential\nexponential.frac=0", "pareto"]
)
def test_a_bad_ycsb_distribution_is_named(tmp_path: Path, properties: str) -> None:
    with pytest.raises(InputError, match="line 2"):
        read_ycsb(write(tmp_path, f"readproportion=1\nrequestdistribution={properties}\n"))


def test_ycsb_properties(tmp_path: Path) -> None:
    text = "# mine\nrecordcount = 500\nreadproportion=0.5\nupdateproportion: 0\nscanproportion=.5\n"
    workload = read_ycsb(write(tmp_path, text + "fieldcount=2\nmaxscanlength=7\n"))
    assert workload == (({"read": 0.5, "scan": 0.5}, "uniform", 200, 7, None), {"keys": 500})
    with pytest.raises(InputError, match="line 6: fieldcount"):
        read_ycsb(write(tmp_path, text + "fieldcount=many\n"))


@pytest.mark.parametrize(
    "text",
    [
        ",North A,b,c\nNorth A,0,80,5\nb,0,0,0\n",
        ",Nörth A,b,c\nNorth A,,79ms,5\nb,81,,\n",
        ",North A,b,c\nNorth A,,79,5\nb,81,,\nTotal,81,79,5\n",
        "Title\n\n| Source | b |\n|---|---|\n| North A | 79 |\n| b |  |\n\n"
        "| Source | North A |\n|---|---|\n| b | 81 |\n| c | 5 |\n",
    ],
)
def test_rtt_matrices(tmp_path: Path, text: str) -> None:
    assert read_matrix(write(tmp_path, text), ["north-a", "b"]) == "north-a:b=80.0"
    with pytest.raises(InputError, match="no round trip for b:c"):
        read_matrix(write(tmp_path, text), [])


def test_a_complete_matrix_keeps_the_regions_without_users(tmp_path: Path) -> None:
    file = write(tmp_path, ",eu,us,ap\neu,0,80,200\nus,80,0,150\nap,200,150,0\n")
    assert read_matrix(file, ["us", "eu"]) == "eu:us=80.0,eu:ap=200.0,us:ap=150.0"


def test_a_file_sets_the_rate_of_a_trial(tmp_path: Path) -> None:
    rows = "".join(f"{at / 300},read,k,9\n" for at in range(1000))
    for text, rate in ("target=50\n", 50), (f"at_s,operation,key,bytes\n{rows}", 300):
        demand = read_demand(write(tmp_path, text), needs_times=False, needs_profile=True)
        assert demand.choose_trial_rate() == rate


def test_a_region_without_a_usable_name_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="line 2"):
        read_matrix(write(tmp_path, ",a\n東京,80\n"), [])


def test_a_file_is_never_ignored(tmp_path: Path, closed_address: str) -> None:
    options = "--seeds", closed_address, "--file", str(write(tmp_path, OWN.format(0, 1, 2)))
    assert run_bench("run", *options, "--workload", "ycsb-a") == 2
    assert run_bench("sweep", str(tmp_path / "out"), *options[2:], "--workloads", "ycsb-a") == 2
