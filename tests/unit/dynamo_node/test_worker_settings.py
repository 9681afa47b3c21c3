"""The setting `workers`, and what the workers of one server have in common."""

import os
from contextlib import closing

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dynamo.config import ConfigError, parse_workers
from dynamo.process.workers.cores import count_cores
from dynamo.process.workers.exposition import add_worker_label, merge_expositions
from dynamo.process.workers.shared_buckets import SLOTS, SharedBuckets
from dynamo.security.rate_limits import Bucket, charge
from dynamo_node.config.loader import parse
from dynamo_node.config.renderer import render
from dynamo_node.local import dynamodb, up
from dynamo_node.runtime import run
from dynamo_node.runtime.directory import CannotStart


def build_config(workers, second="{port: 7400, address: 10.0.0.2}"):
    nodes = f"n1: {{port: 7400, workers: {workers}}}, n2: {second}"
    return parse(f"cluster: {{name: c, id: {'a' * 16}}}\nnodes: {{{nodes}}}")


@pytest.mark.parametrize("workers", [4, "auto"])
def test_workers_have_consecutive_native_ports_and_share_the_others(workers):
    config = build_config(workers)
    worker = config.node("n1+3")
    assert (worker.ports(), worker.data) == ((7403, 7500, 7600), "data/n1/worker-3")
    assert parse(render(config)) == config


@pytest.mark.parametrize("text", ["0", "-1", "257", "true", "1.5", "all", "''", "[2]"])
def test_an_invalid_number_of_workers_is_refused(text):
    with pytest.raises(ConfigError, match=r"n1\.workers"):
        build_config(text)
    with pytest.raises(ConfigError, match="--workers"):
        parse_workers("--workers", text)


@pytest.mark.parametrize(("workers", "second"), [(2, "{port: 7401}"), (101, "{port: 9000}")])
def test_a_worker_may_not_take_another_port(workers, second):
    with pytest.raises(ConfigError, match="each worker uses one"):
        build_config(workers, second)


def test_up_refuses_overlapping_auto_workers_before_it_writes(monkeypatch, tmp_path):
    monkeypatch.setattr(up, "count_cores", lambda: 2)
    monkeypatch.setattr(up, "protect_standard_streams", lambda: None)
    with pytest.raises(ConfigError, match="each worker uses one"):
        up.up(up.UpOptions(build_config("auto", "{port: 7401}"), tmp_path / "data"))
    assert not (tmp_path / "data").exists()


def test_the_gateway_of_up_may_not_take_a_workers_port():
    with pytest.raises(CannotStart, match="is a port of n1"):
        dynamodb.check_port(7401, build_config(2))


@pytest.mark.parametrize(("cores", "option", "count"), [(6, None, 6), (192, None, 100), (6, 2, 2)])
def test_the_number_of_workers_is_bounded(monkeypatch, cores, option, count):
    monkeypatch.setattr(run, "count_cores", lambda: cores)
    options = run.RunOptions(build_config("auto"), "n1", workers=option)
    assert run.resolve_config(options).node("n1").workers == count


@pytest.mark.parametrize(
    ("files", "cores"),
    [
        ({}, 32),
        ({"a/b/cpu.max": "max 100000", "a/cpu.max": "450000 100000"}, 4),
        ({"cpu.max": "50000 100000"}, 1),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 32),
        ({"cpu/cpu.cfs_quota_us": "200000", "cpu/cpu.cfs_period_us": "100000"}, 2),
        ({"cpu.max": "1 0"}, 32),
    ],
)
def test_a_cgroup_quota_lowers_the_number_of_cores(tmp_path, monkeypatch, files, cores):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(32)), raising=False)
    for name, text in {"../../../proc/self/cgroup": "0::/a/b", **files}.items():
        file = (tmp_path / "sys/fs/cgroup" / name).resolve()
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")
    assert count_cores(tmp_path) == cores


def test_merged_metrics_have_each_family_once():
    text = b'# HELP a A.\n# TYPE a gauge\na 1.0\n# HELP b B.\n# TYPE b gauge\nb{x="{ y"} 2.0\n'
    empty = b"# HELP b B.\n# TYPE b gauge\n"
    merged = merge_expositions(map(add_worker_label, (empty, text, text), range(3)))
    assert {
        family.name: [(sample.labels, sample.value) for sample in family.samples]
        for family in text_string_to_metric_families(merged.decode())
    } == {
        "a": [({"worker": at}, 1) for at in "12"],
        "b": [({"worker": at, "x": "{ y"}, 2) for at in "12"],
    }
    assert merged.count(b"# TYPE") == 2


def test_workers_share_one_rate_limit():
    with closing(SharedBuckets()) as first, closing(SharedBuckets(os.dup(first.fd))) as second:
        workers = [(first, Bucket("user a", 10)), (second, Bucket("user a", 10))]

        def admit(turn, now_ms):
            shared, bucket = workers[turn % 2]
            with shared.hold([bucket]):
                return charge([(bucket, 1)], now_ms) is None

        assert sum(admit(turn, 0.0) for turn in range(40)) == 10
        assert sum(admit(0, 500.0) for _ in range(40)) == 5
        assert not admit(1, 499.0)


@pytest.mark.slow
def test_a_limit_in_use_outlasts_more_limits_than_there_are_slots():
    with closing(SharedBuckets()) as shared:

        def admit(subject, now_ms):
            with shared.hold([bucket := Bucket(subject, 1)]):
                return charge([(bucket, 1)], now_ms) is None

        assert all(admit(f"user {number}", 0.0) for number in range(SLOTS + 100))
        assert [admit("busy", 1.0), admit("other", 2.0), admit("busy", 3.0)] == [True, True, False]
