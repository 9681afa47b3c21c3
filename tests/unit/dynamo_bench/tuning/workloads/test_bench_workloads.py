"""Synthetic workloads, invoice-derived workloads and traces."""

import gzip
from collections import Counter
from itertools import islice
from pathlib import Path
from typing import get_args

import numpy as np
import pytest

from dynamo_bench.harness.result import READING, WRITING
from dynamo_bench.harness.retail.accounts import parse_orders
from dynamo_bench.harness.retail.dataset import SAMPLE, read_rows
from dynamo_bench.harness.workloads import Workload
from dynamo_bench.harness.workloads.actions import Action, Profile, generate_actions
from dynamo_bench.harness.workloads.mixes import MIXES, REPLAY, TRACE
from dynamo_bench.tuning.workloads.shopping import SERVICES, trace_orders
from dynamo_bench.tuning.workloads.trace import (
    BadTrace,
    build_profile,
    derive_profile,
    initial_items,
    read_trace,
)

KEYS, MANY = 1000, 20_000


def actions(profile: Profile, process: int = 1, processes: int = 1) -> list[Action]:
    return list(
        islice(generate_actions(profile, process, processes, np.random.default_rng(1)), MANY)
    )


def test_every_name_is_a_workload() -> None:
    assert set(get_args(Workload)) == {*MIXES, *SERVICES, TRACE, REPLAY}


@pytest.mark.parametrize("name", [*MIXES, "cart"])
def test_operation_mix_matches_the_profile(name: Workload) -> None:
    profile = build_profile(name, KEYS)
    assert set(profile.mix) <= {*READING, *WRITING}
    counts = Counter(action.kind for action in actions(profile))
    for kind, share in profile.mix.items():
        assert counts[kind] / MANY == pytest.approx(share, abs=0.02)


def test_popularity_is_zipfian() -> None:
    """With exponent 0.99 and 1,000 items, the first gets 1 in 7.7 requests."""
    counts = Counter(action.key for action in actions(build_profile("ycsb-c", KEYS)))
    assert counts[b"item0"] / MANY == pytest.approx(0.13, abs=0.015)
    assert counts[b"item0"] / counts[b"item9"] == pytest.approx(10**0.99, rel=0.25)
    even = Counter(a.key for a in actions(build_profile("ycsb-c", KEYS, distribution="uniform")))
    assert max(even.values()) < 3 * MANY / KEYS


def test_latest_favours_new_items_and_inserts_are_unique() -> None:
    profile = build_profile("ycsb-d", KEYS)
    inserted: list[bytes] = []
    for process in (1, 2):
        newest, hits, reads = b"item%d" % (KEYS - 1), 0, 0
        for action in actions(profile, process, 2):
            if action.kind == "insert":
                inserted.append(action.key)
                newest = action.key
            else:
                reads, hits = reads + 1, hits + (action.key == newest)
        assert hits / reads == pytest.approx(0.13, abs=0.015)
    assert len(inserted) == len(set(inserted)) > MANY // 20


def test_scans_cover_all_threads_and_lengths() -> None:
    scans = [each for each in actions(build_profile("ycsb-e", KEYS)) if each.kind == "scan"]
    assert {each.key for each in scans} == {b"thread%d" % number for number in range(10)}
    assert {each.size for each in scans} == set(range(1, 101))
    assert max(each.sort_key for each in scans) == b"%09d" % 99


def test_sequential_processes_use_disjoint_items() -> None:
    profile = build_profile("put", KEYS)
    one, other = ({each.key for each in actions(profile, process, 2)} for process in (1, 2))
    assert (len(one), len(other), one & other) == (KEYS // 2, KEYS // 2, set())


def test_trace_follows_the_invoices() -> None:
    some = list(parse_orders(read_rows(SAMPLE, 2000)))
    lines = sum(len(order.lines) for order in some)
    done = list(trace_orders(some))
    assert [at_s for at_s, _ in done] == sorted(at_s for at_s, _ in done)
    kinds = Counter((action.key.split()[0].decode(), action.kind) for _, action in done)
    assert kinds["catalog", "read"] == kinds["cart", "modify"] == kinds["session", "read"] == lines
    assert kinds["cart", "read"] == kinds["session", "update"] == len(some)
    first = some[0]
    (checkout, *_) = [a for _, a in done if a.kind == "read" and a.key.startswith(b"cart")]
    assert checkout.key == f"cart {first.customer}".encode()
    assert checkout.size > sum(len(line.description) for line in first.lines)


def test_profile_is_derived_from_actions() -> None:
    done = [("read", b"a", 10), ("update", b"a", 20), ("read", b"b", 5), ("read", b"b", 5)]
    profile = derive_profile(Action(*each) for each in (*done, ("read", b"a", 30)))
    assert profile.mix == {"read": 0.8, "update": 0.2}
    assert (profile.sizes, profile.weights) == ([20, 5], [3, 2])


def test_trace_yields_actions_and_initial_items(tmp_path: Path) -> None:
    file = tmp_path / "trace.csv.gz"
    lines = ["at_s,operation,key,bytes", "0,insert,new,9", "0.5,read,new,9", "0.5,read,old,7", ""]
    file.write_bytes(gzip.compress("\n".join(lines).encode()))
    trace = list(read_trace(file))
    assert trace[1] == (0.5, Action("read", b"new", 9))
    assert list(initial_items(action for _, action in trace)) == [Action("read", b"old", 7)]
    assert build_profile(TRACE, KEYS, file=file).mix == {
        "insert": pytest.approx(1 / 3),
        "read": pytest.approx(2 / 3),
    }


@pytest.mark.parametrize(
    "line", ["1,read,k", "1,sell,k,1", "x,read,k,1", "0,read,k,1", "1,read,k,-1"]
)
def test_bad_trace_line_is_identified(tmp_path: Path, line: str) -> None:
    file = tmp_path / "trace.csv"
    file.write_text(f"at_s,operation,key,bytes\n0.5,read,k,\n{line}\n")
    with pytest.raises(BadTrace, match=r"trace\.csv, line 3: "):
        list(read_trace(file))


def test_trace_saved_by_a_spreadsheet(tmp_path: Path) -> None:
    file = tmp_path / "trace.csv"
    file.write_text("Key;At s;Bytes;Operation\nk;1,500;12;Read\n\nk;2;1;Get", encoding="utf-8-sig")
    assert list(read_trace(file)) == [(0, Action("read", b"k", 12)), (0.5, Action("read", b"k", 1))]
