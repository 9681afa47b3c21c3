"""Short blocking locks share one task, which starts the renewals of those that last."""

import asyncio

from dynamo_client._runtime.delayed_start import open_delayed_starts


def test_only_what_is_not_discarded_starts_and_the_task_ends() -> None:
    kept, discarded = list[bool](), list[bool]()

    async def run() -> None:
        loop = asyncio.get_running_loop()
        open_delayed_starts(loop).add(kept.append)
        starts = open_delayed_starts(loop)
        starts.add(discarded.append)
        starts.discard(discarded.append)
        (task,) = asyncio.all_tasks() - {asyncio.current_task()}
        await task
        assert open_delayed_starts(loop) is not starts

    asyncio.run(run())
    assert (kept, discarded) == ([True], [])


def test_a_closing_loop_is_reported_to_what_is_pending() -> None:
    calls: list[bool] = []

    async def run() -> None:
        starts = open_delayed_starts(asyncio.get_running_loop())
        starts.add(calls.append)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()

    asyncio.run(run())
    assert calls == [False]
