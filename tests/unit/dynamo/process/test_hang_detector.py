"""When a silent worker counts as hung."""

from dynamo.process.workers.pool import HangDetector


def test_a_worker_is_hung_after_continuous_silence() -> None:
    detector = HangDetector(15, now_s=0)
    verdicts = [detector.record_poll(at, is_silent=at != 12) for at in range(4, 32, 4)]
    assert verdicts == [False] * 6 + [True]


def test_a_pause_of_the_whole_server_is_not_a_hang() -> None:
    detector = HangDetector(15, now_s=0)
    assert not detector.record_poll(3600, is_silent=True)
    assert not detector.record_poll(3601, is_silent=False)
