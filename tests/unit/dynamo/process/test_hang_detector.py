"""When a silent worker or a waiting server counts as hung."""

import asyncio
from itertools import pairwise

from fakes.memory_registers import virtually
from timing.virtual_loop import passing

from dynamo.toolkit.process.liveness import STARTUP_S, LivenessTimer
from dynamo.toolkit.process.workers.pool import HangDetector
from dynamo_node.runtime.daemon import _find_patiently


def test_a_worker_is_hung_after_continuous_silence() -> None:
    detector = HangDetector(15, now_s=0)
    verdicts = [detector.record_poll(at, is_silent=at != 12) for at in range(4, 32, 4)]
    assert verdicts == [False] * 6 + [True]


def test_a_pause_of_the_whole_server_is_not_a_hang() -> None:
    detector = HangDetector(15, now_s=0)
    assert not detector.record_poll(3600, is_silent=True)
    assert not detector.record_poll(3601, is_silent=False)


@virtually
async def test_a_wait_for_other_hosts_is_not_a_hang() -> None:
    now_s, resets = asyncio.get_running_loop().time, []
    timer = LivenessTimer(5, lambda timeout_s: resets.append((now_s(), timeout_s)))
    timer.allow_startup()
    await _find_patiently(timer, lambda is_fresh: passing(3 * STARTUP_S), True)
    assert resets[-1] == (now_s(), STARTUP_S)
    assert all(later < at + timeout_s for (at, timeout_s), (later, _) in pairwise(resets))
