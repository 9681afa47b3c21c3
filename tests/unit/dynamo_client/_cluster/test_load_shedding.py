"""A client's calls against a server of fixed capacity, in virtual time."""

import asyncio
from collections import Counter
from math import ceil
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo.errors import Code, Failure, Overloaded
from dynamo_client._cluster.admission import SHED
from dynamo_client._cluster.calls import EARLY_REJECTIONS_MAX, Calls
from dynamo_client._cluster.direct_call import DirectCall

CAPACITY_PER_MS = 2
TIMEOUT_MS = 1000.0


class Result(NamedTuple):
    outcome: str
    sent_ms: float
    took_ms: float


class Server:
    """Serves requests in order, also those that have timed out."""

    def __init__(
        self, burst_ms: float = 0.001, latency_ms: float = 0.0, capacity: int = CAPACITY_PER_MS
    ) -> None:
        """It sends its responses together, every `burst_ms`. They take `latency_ms` to arrive."""
        self.latency_ms = latency_ms
        self.capacity = capacity
        self.calls, self.free_ms, self.burst_ms = Calls(), 0.0, burst_ms
        self.results: list[Result] = []
        self.order: list[int] = []

    def send(self, *, is_retry=False, timeout_ms=TIMEOUT_MS) -> asyncio.Future[object]:
        sent_ms, call = self.calls.now_ms(), Request(self, timeout_ms)
        self.calls.begin(call, sent_ms, is_retry=is_retry)

        def record(done: asyncio.Future[object]) -> None:
            outcome = done.result().code.name if isinstance(done.result(), Failure) else "ok"
            self.results.append(Result(outcome, sent_ms, self.calls.now_ms() - sent_ms))

        call.future.add_done_callback(record)
        return call.future

    async def offer(self, load: float, duration_ms: int) -> None:
        """Requests that fall due while the loop is blocked are sent afterwards."""
        began_ms = self.calls.now_ms()
        sent = 0
        while sent < load * self.capacity * duration_ms:
            elapsed_ms = min(self.calls.now_ms() - began_ms + 5, duration_ms)
            while sent < load * self.capacity * elapsed_ms:
                self.send()
                sent += 1
            await passing(0.005)

    async def finish(self) -> list[Result]:
        while self.calls.in_flight:
            await passing(0.01)
        await passing(0.001)
        return self.results


class Request:
    def __init__(self, server: Server, timeout_ms: float) -> None:
        self.id, self.future, self._server = 0, server.calls.future(), server
        self.deadline_ms = server.calls.now_ms() + timeout_ms

    def advance(self, now_ms: float) -> None:
        server = self._server
        server.order.append(self.id)
        server.free_ms = max(server.free_ms, now_ms) + 1 / server.capacity
        due_ms = ceil(server.free_ms / server.burst_ms) * server.burst_ms + server.latency_ms
        asyncio.get_running_loop().call_at(due_ms / 1000, server.calls.finish, self, True)
        server.calls.wake(self, self.deadline_ms)

    def on_timer(self, now_ms: float) -> None:
        self._server.calls.finish(self, Failure(Code.DEADLINE_EXCEEDED))

    def release(self) -> None:
        """It holds no peer's slot."""


@pytest.mark.slow
@pytest.mark.parametrize("load", [1.5, 2, 3])
def test_an_overload_serves_most_of_the_capacity_soon_and_refuses_the_rest_at_once(load) -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(load, 8000)
        await server.offer(0.5, 1500)
        await passing(1)
        assert server.order == sorted(server.order)
        return server.results

    results, capacity = run_virtually(scenario()), 8000 * CAPACITY_PER_MS
    assert {each.outcome for each in results} == {"ok", "OVERLOADED"}
    lasting = [each for each in results if each.sent_ms < 8000]
    assert sum(each.outcome == "ok" for each in lasting) > 0.95 * capacity
    assert sum(each.outcome == "ok" and each.took_ms < 300 for each in lasting) > 0.65 * capacity
    assert all(each.took_ms < 1 for each in lasting if each.outcome != "ok")
    assert all(
        each.outcome == "ok" and each.took_ms < 10 for each in results if each.sent_ms > 9200
    )


def list_outcomes(results: list[Result]) -> set[str]:
    return {each.outcome for each in results}


@pytest.mark.slow
@pytest.mark.parametrize(("latency_ms", "timeout_ms"), [(200, 500), (450, 1000), (800, 1000)])
def test_distance_or_a_slow_disk_is_no_overload(latency_ms: float, timeout_ms: float) -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=latency_ms)
        for _ in range(100):
            for _ in range(60):
                server.send(timeout_ms=timeout_ms)
            await passing(0.04)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("loads", [(0.2, 0.2, 0.7, 0.7), (0.1, 0.2, 0.3, 0.4, 0.5, 0.6, 0.7, 0.8)])
def test_a_distant_client_may_raise_its_rate(loads: tuple[float, ...]) -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=200, capacity=10)
        for load in loads:
            await server.offer(load, 1600 // len(loads))
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("before_ms", [0, 150])
def test_a_disk_that_becomes_slow_is_no_overload(before_ms: float) -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=before_ms)
        await server.offer(0.6, 1000)
        server.latency_ms = 500
        await server.offer(0.6, 5000)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


def test_a_finished_job_sets_no_limit_for_the_slower_requests_after_it() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await asyncio.gather(*(server.send() for _ in range(560)))
        server.latency_ms = 400
        await server.offer(0.95, 600)
        return await server.finish()

    assert max(each.took_ms for each in run_virtually(scenario())) < 450


@pytest.mark.slow
def test_a_distant_client_gets_most_of_the_capacity_in_an_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=200)
        await server.offer(0.5, 1000)
        await server.offer(2, 4000)
        await server.offer(0.8, 2000)
        return await server.finish()

    results = run_virtually(scenario())
    served = [each for each in results if each.outcome == "ok" and 1000 < each.sent_ms < 5000]
    assert len(served) > 0.9 * 4000 * CAPACITY_PER_MS
    assert list_outcomes([each for each in results if each.sent_ms > 5500]) == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("running_ms", [1, 30, 300])
def test_a_blocked_loop_is_no_overload(running_ms: float) -> None:
    async def scenario() -> list[Result]:
        server = Server(capacity=4)
        random = Random(0)
        offering = asyncio.ensure_future(server.offer(0.5, 4000))
        while not offering.done():
            asyncio.get_running_loop().pass_by(random.uniform(0.12, 0.2))
            await passing(running_ms / 1000)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
def test_one_block_of_a_distant_and_busy_loop_is_no_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=200, capacity=4)
        offering = asyncio.ensure_future(server.offer(0.5, 2000))
        await passing(0.58)
        asyncio.get_running_loop().pass_by(0.5)
        await offering
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
def test_one_long_block_of_the_loop_is_no_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=100, capacity=8)
        offering = asyncio.ensure_future(server.offer(0.2, 2000))
        await passing(0.55)
        await server.offer(0.1, 10)
        asyncio.get_running_loop().pass_by(0.7)
        await offering
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("idle_ms", [0, 100, 1000])
def test_a_burst_on_an_idle_cluster_is_served_right_after_an_overload(idle_ms: float) -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(3, 1500)
        assert "OVERLOADED" in list_outcomes(await server.finish())
        await passing(idle_ms / 1000)
        server.results.clear()
        for _ in range(900 * CAPACITY_PER_MS):
            server.send()
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
def test_a_long_job_and_the_ordinary_requests_beside_it_are_all_served() -> None:
    async def scenario() -> list[Result]:
        server = Server(capacity=5)
        for _ in range(3500 * server.capacity):
            server.send(timeout_ms=5000)
        await server.offer(0.02 / server.capacity, 4000)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
def test_hurried_requests_do_not_make_a_draining_job_an_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(3, 150)
        for _ in range(2000 * CAPACITY_PER_MS):
            server.send(timeout_ms=3000)
        for _ in range(100):
            server.send(timeout_ms=200)
            await passing(0.02)
        return await server.finish()

    assert "OVERLOADED" not in list_outcomes(run_virtually(scenario()))


@pytest.mark.slow
def test_a_stall_within_the_timeout_is_no_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server(latency_ms=100, capacity=8)
        await server.offer(0.2, 500)
        server.free_ms += 600
        await server.offer(0.2, 1500)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize("load", [1.2, 2, 4])
def test_work_that_fits_its_timeout_is_served_however_it_arrives(load: float) -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(load, int(0.95 * TIMEOUT_MS / load))
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok"}


@pytest.mark.slow
def test_a_slight_overload_times_no_request_out() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(1.1, 12_000)
        return await server.finish()

    assert list_outcomes(run_virtually(scenario())) == {"ok", "OVERLOADED"}


@pytest.mark.slow
def test_waiting_callers_are_all_served_again_after_an_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server()

        async def repeat() -> None:
            while server.calls.now_ms() < 8000:
                if await server.send() is not True:
                    await passing(0.1)

        await server.offer(3, 1500)
        await asyncio.gather(*(repeat() for _ in range(1000)))
        return server.results

    results = run_virtually(scenario())
    assert {each.outcome for each in results if 1500 < each.sent_ms < 2000} == {"ok", "OVERLOADED"}
    assert {each.outcome for each in results if each.sent_ms > 5000} == {"ok"}


@pytest.mark.slow
def test_responses_in_bursts_are_not_taken_for_a_higher_capacity() -> None:
    async def scenario() -> list[Result]:
        server = Server(burst_ms=70)
        await server.offer(3, 4000)
        await passing(1.1)
        return server.results

    late = Counter(each.outcome for each in run_virtually(scenario()) if each.sent_ms > 1000)
    assert late.keys() == {"ok", "OVERLOADED"}
    assert late["ok"] > 0.7 * 3000 * CAPACITY_PER_MS


def test_a_short_stall_is_not_taken_for_the_capacity() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        server.free_ms = server.calls.now_ms()
        for _ in range(3):
            server.free_ms += 140
            server.send()
        await server.offer(0.5, 1500)
        await passing(1)
        return server.results

    assert {each.outcome for each in run_virtually(scenario())} == {"ok"}


@pytest.mark.slow
@pytest.mark.parametrize(("callers", "stall_ms"), [(1000, 0), (1600, 0), (800, 400)])
def test_many_callers_that_wait_for_their_responses_are_not_shed(callers, stall_ms) -> None:
    async def scenario() -> list[Result]:
        server = Server()

        async def stall() -> None:
            await passing(0.2)
            server.free_ms += stall_ms

        async def repeat() -> None:
            for _ in range(4):
                await server.send()

        await asyncio.gather(stall(), *(repeat() for _ in range(callers)))
        return server.results

    assert {each.outcome for each in run_virtually(scenario())} == {"ok"}


def test_idle_watches_are_not_taken_for_the_capacity() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        calls, loop, peer = server.calls, asyncio.get_running_loop(), SimpleNamespace(link=None)
        peer.link = SimpleNamespace(send=lambda message: None)

        async def watch(number: int) -> None:
            await passing(number * 0.005)
            for _ in range(4):
                poll = DirectCall(calls, peer, 0, 0, calls.now_ms() + 2000, waits=True)
                loop.call_later(1, calls.finish, poll, True)
                assert await calls.run(poll, calls.now_ms()) is True

        async def burst() -> None:
            await passing(3)
            await asyncio.gather(*(server.send() for _ in range(500)))

        await asyncio.gather(burst(), *map(watch, range(200)))
        assert not calls.long_polls
        return server.results

    assert {each.outcome for each in run_virtually(scenario())} == {"ok"}


@pytest.mark.slow
def test_a_write_that_may_have_been_applied_is_not_shed() -> None:
    async def scenario() -> list[object]:
        server = Server()
        await server.offer(3, 1000)
        return await asyncio.gather(*(server.send(is_retry=True) for _ in range(100)))

    assert all(result is True for result in run_virtually(scenario()))


@pytest.mark.slow
def test_a_caller_that_retries_early_rejections_at_once_cannot_block_the_loop() -> None:
    async def scenario() -> None:
        server = Server()
        calls = server.calls
        assert not calls.early_rejections
        await server.offer(3, 1500)
        for _ in range(200):
            server.send()
        await asyncio.sleep(0)
        for _ in range(EARLY_REJECTIONS_MAX):
            assert not calls.sheds_early(calls.now_ms() + 100 * TIMEOUT_MS)
            assert calls.sheds_early(calls.now_ms() + TIMEOUT_MS)
        assert not calls.early_rejections
        await server.send()
        await passing(2)
        assert not calls.early_rejections

    run_virtually(scenario())


@pytest.mark.slow
def test_any_number_of_tasks_in_one_turn_are_rejected_early() -> None:
    async def scenario() -> list[object]:
        server = Server()
        calls = server.calls

        async def request() -> None:
            if calls.early_rejections and calls.sheds_early(calls.now_ms() + TIMEOUT_MS):
                raise Overloaded(SHED)

        await server.offer(3, 1500)
        for _ in range(200):
            server.send()
        requests = [request() for _ in range(3 * EARLY_REJECTIONS_MAX)]
        return await asyncio.gather(*requests, return_exceptions=True)

    assert {type(each) for each in run_virtually(scenario())} == {Overloaded}


@pytest.mark.slow
def test_an_overload_that_begins_in_a_stall_does_not_time_requests_out_for_ever() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        server.free_ms = 1.5 * TIMEOUT_MS
        await server.offer(2, 7000)
        return await server.finish()

    results = run_virtually(scenario())
    assert list_outcomes([each for each in results if each.sent_ms > 5000]) == {"ok", "OVERLOADED"}


@pytest.mark.slow
def test_a_short_lull_does_not_end_an_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(2, 2000)
        await server.offer(0.9, 190)
        await server.offer(2, 1000)
        return await server.finish()

    assert max(each.took_ms for each in run_virtually(scenario()) if each.sent_ms > 2000) < 300


@pytest.mark.slow
def test_a_stall_in_an_overload_leaves_no_longer_queue() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        offering = asyncio.ensure_future(server.offer(2, 3000))
        await passing(1.5)
        server.free_ms += 300
        await offering
        return await server.finish()

    assert max(each.took_ms for each in run_virtually(scenario()) if each.sent_ms > 2500) < 300


@pytest.mark.slow
def test_a_few_hurried_requests_do_not_prolong_an_overload() -> None:
    async def scenario() -> list[Result]:
        server = Server()
        await server.offer(3, 600)
        for _ in range(2000 * CAPACITY_PER_MS):
            server.send(timeout_ms=5000)
        for _ in range(100):
            server.send(timeout_ms=200)
            await passing(0.02)
        return await server.finish()

    results = run_virtually(scenario())
    assert "OVERLOADED" not in list_outcomes([each for each in results if each.sent_ms > 1200])
