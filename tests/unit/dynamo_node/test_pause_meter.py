"""Short pauses and a cgroup's throttling count, and a busy machine does not."""

from pathlib import Path

import pytest
from processes.cluster_process import until

from dynamo_node.observability.vitals import pauses
from dynamo_node.observability.vitals.pauses import PauseMeter, Wakeup, measure_pause_s
from dynamo_node.observability.vitals.scheduling import ThrottleCounter

LAYOUTS = {
    "container": ("0::/", "", "throttled_usec", 10**6),
    "parent slice": ("0::/db.slice/n1.service", "db.slice", "throttled_usec", 10**6),
    "version 1": ("1:cpu,cpuacct:/pod", "cpu,cpuacct/pod", "throttled_time", 10**9),
}


def write_counts(root: Path, layout: str, periods: int, throttled: int, time_s: float) -> None:
    membership, group, name, per_s = LAYOUTS[layout]
    stat = f"nr_periods {periods}\nnr_throttled {throttled}\n{name} {round(time_s * per_s)}\n"
    for path, text in ("proc/self/cgroup", membership), (f"sys/fs/cgroup/{group}/cpu.stat", stat):
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)


@pytest.mark.parametrize(
    ("after", "paused_s"),
    [
        pytest.param(Wakeup(0.1, 0.03, 0.0), 0.05, id="stopped"),
        pytest.param(Wakeup(0.1, 0.03, 0.05), 0, id="busy machine"),
        pytest.param(Wakeup(0.1, 0.1, 0.0), 0, id="busy process"),
        pytest.param(Wakeup(0.06, 0.0, 0.0), 0, id="imprecise timer"),
        pytest.param(Wakeup(0.1, 0.0, None), 0, id="short, without counters"),
        pytest.param(Wakeup(0.25, 0.0, None), 0.2, id="long, without counters"),
    ],
)
def test_a_short_delay_counts_unless_load_explains_it(after: Wakeup, paused_s: float) -> None:
    assert measure_pause_s(Wakeup(0, 0, 0), after) == pytest.approx(paused_s)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_only_new_throttling_counts_and_only_once(tmp_path: Path, layout: str) -> None:
    write_counts(tmp_path, layout, 1000, 500, 30)
    counter = ThrottleCounter(tmp_path)
    assert counter.take_throttled_s(1) == 0
    write_counts(tmp_path, layout, 1010, 510, 30.7)
    assert counter.take_throttled_s(1) == pytest.approx(0.7)
    write_counts(tmp_path, layout, 1020, 511, 31.5)  # one period, on many CPUs
    assert counter.take_throttled_s(1) == pytest.approx(0.1)


async def test_throttling_is_a_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pauses, "CGROUP_INTERVAL_S", 0)
    write_counts(tmp_path, "container", 0, 0, 0)
    with PauseMeter(tmp_path) as meter:
        write_counts(tmp_path, "container", 1, 1, 0.03)
        await until(lambda: meter.throttled_share > 0, "the meter reads the cgroup", 20)
    assert meter.share >= meter.throttled_share == pytest.approx(0.03 / pauses.WINDOW_S)
