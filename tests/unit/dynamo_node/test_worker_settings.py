"""The setting `workers`, and what the workers of one server have in common."""

import os
from contextlib import closing
from functools import partial

import pytest
from prometheus_client.parser import text_string_to_metric_families

from dynamo.config import ConfigError, parse_workers
from dynamo.limits import NodeLimits
from dynamo.security.rate_limits import Bucket, charge
from dynamo.toolkit.process.workers.cores import count_workers
from dynamo.toolkit.process.workers.exposition import add_worker_label, merge_expositions
from dynamo.toolkit.process.workers.shared_buckets import SLOTS, SharedBuckets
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
    monkeypatch.setattr(run, "count_workers", lambda _: 2)
    monkeypatch.setattr(up, "protect_standard_streams", lambda: None)
    with pytest.raises(ConfigError, match="each worker uses one"):
        up.up(up.UpOptions(build_config("auto", "{port: 7401}"), tmp_path / "data"))
    assert not (tmp_path / "data").exists()


def test_the_gateway_of_up_may_not_take_a_workers_port():
    with pytest.raises(CannotStart, match="is a port of n1"):
        dynamodb.check_port(7401, build_config(2))


@pytest.mark.parametrize(("cores", "option", "count"), [(6, None, 6), (192, None, 100), (6, 2, 2)])
def test_the_number_of_workers_is_bounded(monkeypatch, cores, option, count):
    monkeypatch.setattr(run, "count_workers", lambda _: cores)
    options = run.RunOptions(build_config("auto"), "n1", workers=option)
    assert run.resolve_config(options).node("n1").workers == count


V1 = "4:memory:/a/b\n3:cpu,cpuacct:/a/b\n2:cpuset:/other\n0::/"
V2 = "0::/a/b"


def build_quota(group, quota_us):
    return {f"{group}/cpu.cfs_quota_us": quota_us, f"{group}/cpu.cfs_period_us": 100_000}


def write_cgroups(root, monkeypatch, membership, files):
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(32)), raising=False)
    for name, text in {"../../../proc/self/cgroup": membership, **files}.items():
        file = (root / "sys/fs/cgroup" / name).resolve()
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(f"{text}\n")


@pytest.mark.parametrize(
    ("membership", "files", "workers"),
    [
        (V2, {}, 32),
        (V2, {"a/b/cpu.max": "max 100000", "a/cpu.max": "450000 100000"}, 4),
        (V2, {"cpu.max": "50000 100000"}, 1),
        (V2, {"cpu.max": "1 0"}, 32),
        (V2, {"a/b/memory.max": "max", "a/memory.max": 3 << 30}, 6),
        (V2, {"a/b/memory.max": 3 << 30, "a/b/memory.high": 1 << 30}, 2),
        (V2, {"memory.max": 100 << 20}, 1),
        (V2, {"memory.max": 3 << 30, "cpu.max": "200000 100000"}, 2),
        (V2, {"../../../proc/meminfo": "MemTotal:        4194304 kB\nMemFree: 1 kB"}, 8),
        (V1, build_quota("cpu", -1) | {"memory/memory.limit_in_bytes": 2**63 - 4096}, 32),
        (V1, build_quota("cpu", 200_000), 2),
        (V1, build_quota("cpu,cpuacct/a/b", 200_000), 2),
        (V1, build_quota("cpu/a/b", -1) | build_quota("cpu/a", 300_000), 3),
        (V1, build_quota("cpu/other", 100_000), 32),
        (V1, {"memory/a/b/memory.limit_in_bytes": 2 << 30}, 4),
        (V1, {"memory/memory.limit_in_bytes": 1 << 30}, 2),
    ],
)
def test_auto_workers_fit_the_cgroup(tmp_path, monkeypatch, membership, files, workers):
    write_cgroups(tmp_path, monkeypatch, membership, files)
    assert count_workers(root=tmp_path) == workers


def test_larger_memtables_leave_room_for_fewer_workers(tmp_path, monkeypatch):
    write_cgroups(tmp_path, monkeypatch, V2, {"memory.max": 4 << 30})
    monkeypatch.setattr(run, "count_workers", partial(count_workers, root=tmp_path))
    assert run.count_auto_workers(NodeLimits()) == 8
    assert run.count_auto_workers(NodeLimits(memory_table_bytes_max=640 << 20)) == 4


def test_merged_metrics_have_each_family_once():
    text = b'# HELP a A.\n# TYPE a gauge\na 1.0\n# HELP b B.\n# TYPE b gauge\nb{x="{ y"} 2.0\n'
    empty = b"# HELP b B.\n# TYPE b gauge\n"
    merged = merge_expositions(map(add_worker_label, (empty, text, text), range(3), strict=False))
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
