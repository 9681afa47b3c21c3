"""The contract shared by all engines."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from plugins.example_counts import scale_examples

from dynamo.model.keys import partition_of_key, register_key
from dynamo.model.types import ItemKey, PartitionId
from dynamo.ports import COPIED
from dynamo.storage.engine import LogEngine
from dynamo.storage.files import OsFiles
from dynamo.storage.memory.engine import MemoryEngine
from dynamo.storage.port import Engine, EngineOptions
from dynamo.storage.table.lmdb_table import LmdbTable
from dynamo.storage.table.port import MemoryTable
from dynamo.testing.cluster.disk import SimulatedFiles

OPTIONS = EngineOptions(
    memory_bytes_max=100_000,
    segment_bytes=1 << 16,
    log_bytes_max=1 << 15,
    group_bytes_max=1 << 12,
    slice_bytes=2000,
    disk_reserve_bytes=0,
)
EVERYTHING = (ItemKey(b""), ItemKey(b"\xff" * 3000))


def on_simulated_disk(_: Path) -> Engine:
    return LogEngine(SimulatedFiles(), MemoryTable(), OPTIONS)


def on_real_disk(path: Path) -> Engine:
    return LogEngine(OsFiles(str(path)), LmdbTable(str(path / "table"), 1 << 30), OPTIONS)


def in_memory(_: Path) -> Engine:
    return MemoryEngine(OPTIONS)


ENGINES: list[Callable[[Path], Engine]] = [in_memory, on_simulated_disk, on_real_disk]


@pytest.fixture(params=ENGINES, ids=lambda make: make.__name__)
def engine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Engine]:
    instance: Engine = request.param(tmp_path)
    assert instance.open().fresh
    yield instance
    instance.close()


def key(name: str) -> ItemKey:
    return ItemKey(name.encode())


def run_groups(engine: Engine) -> list[object]:
    tokens: list[object] = []
    while (group := engine.take_group()) is not None:
        group.run()
        tokens += engine.synced(group)
    return tokens


def run_checkpoint(engine: Engine) -> None:
    checkpoint = engine.begin_checkpoint()
    if checkpoint is not None:
        for step in checkpoint.slices():
            step()
        engine.checkpointed(checkpoint)


def test_a_put_is_visible_at_once_and_its_token_comes_back_once_durable(engine: Engine) -> None:
    engine.put(key("a"), b"1", "first")
    assert engine.get(key("a")) == b"1"
    group = engine.take_group()
    assert group is not None
    group.run()
    assert engine.synced(group) == ["first"]
    assert engine.take_group() is None


def test_durability_is_tracked_per_key(engine: Engine) -> None:
    """Writes in pending, sealed and in-flight groups are not durable."""
    engine.put(key("a"), b"1", None)
    assert not engine.is_durable(key("a"))
    assert engine.is_durable(key("b"))
    group = engine.take_group()
    assert group is not None
    assert not engine.is_durable(key("a"))
    engine.put(key("b"), bytes(OPTIONS.group_bytes_max + 1), None)
    engine.put(key("c"), b"1", None)
    group.run()
    engine.synced(group)
    assert engine.is_durable(key("a"))
    assert not engine.is_durable(key("b"))
    run_groups(engine)
    run_checkpoint(engine)
    assert all(engine.is_durable(key(name)) for name in "abc")


def test_durable_changes_are_listed_in_order(engine: Engine) -> None:
    start = engine.changed(-1, 10)
    assert start == ((), start.upto, 0, False)
    engine.put(key("b"), b"1", None)
    engine.put_meta("state", b"1", None)
    engine.put(key("a"), b"1", None)
    for name in "cb":
        engine.put(key(name), b"1", COPIED)
    assert not engine.changed(start.upto, 10).keys
    run_groups(engine)
    engine.put(key("b"), b"2", None)
    engine.delete(key("a"), None)
    run_groups(engine)
    run_checkpoint(engine)
    page = engine.changed(start.upto, 1)
    assert (page.keys, page.left, page.reaches) == ((key("b"),), 2, True)
    page = engine.changed(page.upto, 10)
    assert (page.keys, page.left) == ((key("a"), key("b")), 0)
    assert engine.changed(page.upto, 10).reaches


def test_register_history_has_a_record_per_group(engine: Engine) -> None:
    place, other = register_key(key("a")), register_key(key("b"))
    start = engine.changed(-1, 10).upto
    for number in range(4):
        engine.put(place, b"overwritten", None)
        engine.put(place, b"%d" % number, None)
        engine.put(other, b"other", COPIED)
        assert len(engine.written(place, start).records) == number, "not durable yet"
        run_groups(engine)
        run_checkpoint(engine)
    assert engine.written(place, start) == ((b"0", b"1", b"2", b"3"), True)
    assert engine.written(other, start) == ((), True)
    assert engine.written(place, 0).reaches, "the history is complete"
    engine.delete(place, None)
    run_groups(engine)
    assert len(engine.written(place, start).records) == 4


def test_writes_during_a_group_wait_for_the_next(engine: Engine) -> None:
    engine.put(key("a"), b"1", 1)
    group = engine.take_group()
    assert group is not None
    engine.put(key("a"), b"2", 2)
    engine.delete(key("b"), 3)
    assert engine.take_group() is None, "a group is in flight"
    group.run()
    assert engine.synced(group) == [1]
    assert run_groups(engine) == [2, 3]
    assert engine.get(key("a")) == b"2"


def test_a_group_has_a_bound_and_tokens_keep_their_order(engine: Engine) -> None:
    for number in range(50):
        engine.put(key(f"{number:03}"), bytes(1000), number)
    assert run_groups(engine) == list(range(50))


def test_an_empty_record_is_not_an_absent_one(engine: Engine) -> None:
    engine.put(key("a"), b"", 1)
    assert engine.get(key("a")) == b""
    run_groups(engine)
    run_checkpoint(engine)
    assert engine.get(key("a")) == b""
    assert engine.scan(*EVERYTHING, 9) == [(key("a"), b"")]


def test_removal_hides_older_layers(engine: Engine) -> None:
    engine.put(key("a"), b"1", 1)
    run_groups(engine)
    run_checkpoint(engine)
    engine.delete(key("a"), 2)
    assert engine.get(key("a")) is None
    assert engine.scan(*EVERYTHING, 9) == []
    run_groups(engine)
    run_checkpoint(engine)
    assert engine.get(key("a")) is None
    assert engine.scan(*EVERYTHING, 9) == []


def test_a_scan_excludes_both_bounds_and_fills_its_limit_past_removals(engine: Engine) -> None:
    for name in "abcdefgh":
        engine.put(key(name), name.encode(), name)
    run_groups(engine)
    run_checkpoint(engine)
    for name in "bcd":
        engine.delete(key(name), name)
    engine.put(key("e"), b"new", "e")
    assert engine.scan(key("a"), key("h"), 2) == [(key("e"), b"new"), (key("f"), b"f")]
    assert [k for k, _ in engine.scan(key("a"), key("h"), 9)] == [key(name) for name in "efg"]
    assert engine.scan(key("h"), key("a"), 9) == []


def test_key_scans_and_recent_keys(engine: Engine) -> None:
    long_keys = [key("c" * 510 + tail) for tail in ("", "a", "b" * 600, "c")]
    for each in (key("aa"), key("bb"), *long_keys, key("dd"), key("ee")):
        engine.put(each, bytes(500), None)
    run_groups(engine)
    run_checkpoint(engine)
    engine.delete(key("bb"), None)
    engine.put(key("dd"), b"new", None)
    run_groups(engine)
    assert engine.scan_keys(key("aa"), key("e"), 2) == long_keys[:2]
    assert engine.scan_keys(long_keys[1], key("e"), 9) == [*long_keys[2:], key("dd")]
    partition = partition_of_key(key("dd"))
    assert engine.recent_keys(partition)[0] == key("dd")
    assert engine.recent_keys(PartitionId(partition ^ 0x100)) == []


def test_reverse_scan(engine: Engine) -> None:
    for name in "abcdefgh":
        engine.put(key(name), name.encode(), name)
    run_groups(engine)
    run_checkpoint(engine)
    for name in "fg":
        engine.delete(key(name), name)
    engine.put(key("e"), b"new", "e")
    span = key("a"), key("h")
    assert engine.scan(*span, 2, reverse=True) == [(key("e"), b"new"), (key("d"), b"d")]
    assert [k for k, _ in engine.scan(*span, 9, reverse=True)] == [key(name) for name in "edcb"]
    assert engine.scan(key("h"), key("a"), 9, reverse=True) == []


def test_metadata_is_separate_from_records(engine: Engine) -> None:
    assert engine.get_meta("boot") is None
    engine.put_meta("boot", b"7", "token")
    engine.put_meta("peers", b"")
    assert engine.get_meta("boot") == b"7"
    assert run_groups(engine) == ["token"], "metadata without a token returns none"
    run_checkpoint(engine)
    assert (engine.get_meta("boot"), engine.get_meta("peers")) == (b"7", b"")
    assert engine.get(key("boot")) is None
    assert engine.scan(*EVERYTHING, 9) == []


def test_reads_stay_right_through_every_slice_of_a_checkpoint(engine: Engine) -> None:
    for number in range(40):
        engine.put(key(f"{number:02}"), b"old" * 50, number)
    run_groups(engine)
    checkpoint = engine.begin_checkpoint()
    if checkpoint is None:
        pytest.skip("this engine has no checkpoints")
    expected = {key(f"{number:02}"): b"old" * 50 for number in range(40)}
    for number, step in enumerate(checkpoint.slices()):
        step()
        engine.put(key(f"{number:02}"), b"new", number)
        expected[key(f"{number:02}")] = b"new"
        assert dict(engine.scan(*EVERYTHING, 99)) == expected
        assert all(engine.get(each) == record for each, record in expected.items())
    engine.checkpointed(checkpoint)
    assert dict(engine.scan(*EVERYTHING, 99)) == expected
    run_groups(engine)
    run_checkpoint(engine)
    assert dict(engine.scan(*EVERYTHING, 99)) == expected


def test_full_memory_is_refused_until_a_checkpoint(engine: Engine) -> None:
    number = 0
    while engine.refusal() is None:
        engine.put(key(f"{number:05}"), bytes(1000), number)
        number += 1
    assert engine.refusal() == "memory full"
    assert 80 <= number <= 100, "the bound counts keys and records"
    run_groups(engine)
    if isinstance(engine, LogEngine):
        assert engine.checkpoint_due()
        run_checkpoint(engine)
        assert engine.refusal() is None
        assert not engine.checkpoint_due()


def test_clean_close_returns_pending_tokens(tmp_path: Path) -> None:
    for make in ENGINES:
        engine = make(tmp_path / make.__name__)
        engine.open()
        engine.put(key("a"), b"1", "a")
        engine.put_meta("boot", b"1")
        assert engine.close_clean() == ["a"]


KEYS = st.one_of(
    st.binary(min_size=1, max_size=3),
    st.builds(lambda n, end: b"k" * n + end, st.sampled_from([508, 509, 510, 511, 1012, 2100]),
              st.binary(max_size=2)),
)  # fmt: skip
STEPS = st.one_of(
    st.tuples(st.just("put"), KEYS, st.binary(max_size=12)),
    st.tuples(st.just("delete"), KEYS),
    st.tuples(st.just("group")),
    st.tuples(st.just("checkpoint")),
    st.tuples(st.just("scan"), KEYS, KEYS, st.integers(1, 5)),
)


@pytest.mark.slow
@pytest.mark.parametrize("make", ENGINES, ids=lambda make: make.__name__)
def test_every_engine_is_a_sorted_dict(
    make: Callable[[Path], Engine], tmp_path_factory: pytest.TempPathFactory
) -> None:
    @settings(max_examples=scale_examples(150), deadline=None, derandomize=True,
              suppress_health_check=list(HealthCheck))  # fmt: skip
    @given(st.lists(STEPS, max_size=30))
    def check(steps: list[tuple[object, ...]]) -> None:
        engine = make(tmp_path_factory.mktemp("engine"))
        engine.open()
        expected: dict[bytes, bytes] = {}
        for step in steps:
            take(engine, expected, step)
        assert engine.scan(*EVERYTHING, 99) == sorted(expected.items())
        for name in {bytes(step[1]) for step in steps if step[0] in ("put", "delete")}:  # type: ignore[arg-type]
            record = expected.get(name)
            assert engine.get(ItemKey(name)) == record
            assert engine.head(ItemKey(name), 8) == (record and record[:8])
        engine.close()

    check()


def take(engine: Engine, expected: dict[bytes, bytes], step: tuple[object, ...]) -> None:
    match step:
        case ("put", bytes(name), bytes(record)):
            engine.put(ItemKey(name), record, 0)
            expected[name] = record
        case ("delete", bytes(name)):
            engine.delete(ItemKey(name), 0)
            expected.pop(name, None)
        case ("group",):
            run_groups(engine)
        case ("checkpoint",):
            run_groups(engine)
            run_checkpoint(engine)
        case ("scan", bytes(after), bytes(until), int(limit)):
            rows = sorted((k, v) for k, v in expected.items() if after < k < until)
            span = ItemKey(after), ItemKey(until)
            assert engine.scan(*span, limit) == rows[:limit]
            assert engine.scan(*span, limit, reverse=True) == rows[::-1][:limit]


def test_pinned_view_is_stable(engine: Engine) -> None:
    """Across overwrites, removals, new and long keys, and finished or failed checkpoints."""
    names = [f"{number:03}" + "x" * (600 * (number % 2)) for number in range(60)]
    for name in names[:40]:
        engine.put(key(name), b"old", None)
    run_groups(engine)
    run_checkpoint(engine)
    for name in names[20:50]:
        engine.put(key(name), b"newer", None)
    engine.delete(key(names[0]), None)
    was = engine.scan(*EVERYTHING, 1000)
    first, second = engine.pinned(), engine.pinned()
    assert first.scan(*EVERYTHING, 1000) == was
    for name in names:
        engine.put(key(name), b"later", None)
    run_groups(engine)
    if (checkpoint := engine.begin_checkpoint()) is not None:
        engine.checkpoint_failed(checkpoint)
    for _ in range(3):
        run_groups(engine)
        run_checkpoint(engine)
        engine.put(key("more"), b"later", None)
    assert second.scan(*EVERYTHING, 1000) == was
    assert first.scan(was[4][0], was[9][0], 2) == was[5:7]
    assert len(engine.scan(*EVERYTHING, 1000)) == 61
    first.close()
    second.close()
    assert first.damaged == 0


def test_an_engine_has_work_until_a_group_takes_its_writes(engine: Engine) -> None:
    assert not engine.has_work()
    engine.put(key("a"), b"1", 1)
    engine.put_meta("name", b"2")
    assert engine.has_work()
    run_groups(engine)
    engine.put(key("b"), bytes(OPTIONS.group_bytes_max + 1), None)  # this seals its group
    assert engine.has_work()
    run_groups(engine)
    assert not engine.has_work()
