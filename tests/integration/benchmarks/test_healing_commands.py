"""Short runs of the commands that measure gray failures and healing. No test judges a speed."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from dynamo_bench.chaos.gray.catalog import find_missing_support
from dynamo_bench.chaos.gray.etcd.cluster import find_missing_etcd
from dynamo_bench.chaos.gray.requests import INTERFACES
from dynamo_bench.harness.retail.dataset import write_rows
from dynamo_bench.harness.sickness.disk import UNSUPPORTED, can_fault_disks
from dynamo_bench.performance.suites.paced_jobs import Job

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.skipif(not can_fault_disks(), reason=UNSUPPORTED),
]

ROWS = 3000
GRAY = ("chaos", "--gray", "--json", "--seconds", "7", "--rate", "45")


def run_bench(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [Path(sys.executable).with_name("dynamo-bench"), *arguments, "--dir", directory]
    return subprocess.run(command, capture_output=True, text=True, timeout=600, check=False)


def test_every_store_holds_every_item_after_each_node_was_sick(tmp_path: Path) -> None:
    prices = ("2.5", "100.0", "0.0", "-0.001")
    rows = [
        (
            f"{n // 7}",
            f"P{n}",
            "LAMP",
            f"{n - 9}",
            "2011-01-02 03:04:00",
            prices[n % 4],
            "",
            "Malta",
        )
        for n in range(ROWS)
    ]
    write_rows(file := tmp_path / "rows.csv.gz", rows)
    done = run_bench(tmp_path, "dynamodb-retail", str(file), "--sick-nodes", "--fault-seconds", "2")
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count(f"holds {ROWS:,} of {ROWS:,} items") == 3


def test_hung_disk_fails_no_request_through_any_interface(tmp_path: Path) -> None:
    done = run_bench(tmp_path, *GRAY, "--no-etcd", "--faults", "disk-hung+table")
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    (fault,) = report["faults"]
    assert [miss for miss in fault["misses"] if "p99" not in miss] == []
    assert all(fault["adapted"][interface]["requests"] for interface in INTERFACES)
    assert done.returncode == (0 if report["holds"] else 1)
    assert any(tmp_path.iterdir()) != report["holds"]  # the logs are kept after any miss


@pytest.mark.external
def test_etcd_suffers_the_same_faults(tmp_path: Path) -> None:
    if missing := find_missing_etcd() or find_missing_support("no-peers"):
        pytest.skip(missing)
    done = run_bench(tmp_path, *GRAY, "--faults", "no-peers,disk-hung")
    assert done.stdout, done.stderr
    for fault in json.loads(done.stdout)["faults"]:
        assert fault["etcd"]["leader"]["p999_ms"] > 500, "an election takes about a second"
        assert fault["etcd"]["follower"]["requests"]


def test_guarantees_hold_under_gray_faults(tmp_path: Path) -> None:
    kinds = "stutter,disk-slow,disk-hung,disk-failing,neighbour"
    options = "--seconds", "35", "--seed", "1", "--rate", "100", "--keys", "60"
    done = run_bench(tmp_path, "chaos", "--json", "--network", "proxy", "--faults", kinds, *options)
    assert done.returncode == 0, done.stdout + done.stderr
    report = json.loads(done.stdout)
    assert len(report["faults"]) + len(report["left_out"]) == 5
    assert len(report["faults"]) >= 3


def test_returning_node_holds_the_strong_and_lww_writes_that_it_missed(tmp_path: Path) -> None:
    done = run_bench(tmp_path, "behind", "--strong", "--keys", "1000", "--rate", "50", "--json")
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert [each["held"] for each in report["catch_ups"].values()] == [1000] * 3
    assert all(each["messages"] > 0 for each in report["comparisons"])


def test_a_return_with_hints_sends_little_more_than_the_hints(tmp_path: Path) -> None:
    done = run_bench(tmp_path, "behind", "--hints", "--keys", "3000", "--json")
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    (cost,) = report["costs"].values()
    assert cost["hints"] > 1000
    assert cost["hint_bytes"] / 2 < cost["sent_bytes"] < 2 * cost["hint_bytes"]
    assert done.returncode == (not all(each["holds"] for each in report["checks"]))


@pytest.mark.parametrize("job", Job.ALL.expand())
def test_a_background_job_is_timed_with_and_without_load(tmp_path: Path, job: Job) -> None:
    done = run_bench(tmp_path, "behind", "--job", job, "--keys", "1000", "--json")
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert report["before"]["operations"] > 0
    assert report["meanwhile"]["errors"] == {}
    assert done.returncode == (not all(each["holds"] for each in report["checks"]))


def test_a_steady_load_is_measured_through_every_event(tmp_path: Path) -> None:
    options = "--runs", "1", "--keys", "1000", "--rate", "50", "--seconds", "2", "--json"
    done = run_bench(tmp_path, "behind", "--events", *options)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    (run,) = report["runs"]
    assert {"quiet", "a backup", "it loses its disk", "a node joins"} < run.keys()
    for event in run.values():
        assert min(event["operations"], event["cores"], event["disk_ms"]) > 0
    assert 0 < run["quiet"]["share"] <= 1
    assert done.returncode == (not report["holds"])
    assert not any(tmp_path.iterdir())


def test_an_export_and_a_backup_are_compared_with_a_scan(tmp_path: Path) -> None:
    options = "--bulk-reads", "transactional", "--keys", "300", "--rounds", "1", "--json"
    done = run_bench(tmp_path, "recovery", *options)
    assert done.stdout, done.stderr
    report = json.loads(done.stdout)
    assert min(report["transactional_export_ratio"], report["transactional_backup_ratio"]) > 0
    assert done.returncode == (not report["holds"])


def test_nodes_serve_a_strong_table_that_was_filled_offline(tmp_path: Path) -> None:
    done = run_bench(tmp_path, "large", "--strong", "--keys", "5000", "--json")
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout.splitlines()[-1])["name"].startswith("peak")


def test_tombstones_of_every_kind_are_measured(tmp_path: Path) -> None:
    done = run_bench(tmp_path, "space", "--tombstones", "--keys", "1000", "--json")
    assert done.returncode == 0, done.stderr
    sizes = json.loads(done.stdout)["tombstone_bytes"]
    assert sizes.keys() == {"siblings", "lww", "crdt", "strong"}
    assert all(36 < size < 2000 for size in sizes.values())
    assert run_bench(tmp_path, "space", "--tombstones", "--compress").returncode == 2
