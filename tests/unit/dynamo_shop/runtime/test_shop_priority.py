"""Background work waits for a gap between purchases, but not for ever."""

import asyncio

import pytest
from timing.virtual_loop import passing, run_virtually

from dynamo_shop.util.priority import DEFER_S, FOREGROUND, Foreground, yield_to_foreground


@pytest.mark.parametrize(
    ("purchases_s", "waited_s"), [((), 0), ((0.2, 0.5), 0.5), ((0.2, 60), DEFER_S)]
)
def test_background_work_waits_for_the_last_purchase(purchases_s, waited_s):
    async def scenario():
        foreground, clock = Foreground(), asyncio.get_running_loop().time
        FOREGROUND.set(foreground)

        async def buy(seconds):
            with foreground.running():
                await passing(seconds)

        async with asyncio.TaskGroup() as group:
            for seconds in purchases_s:
                group.create_task(buy(seconds))
            await asyncio.sleep(0)
            started_s = clock()
            await yield_to_foreground()
            assert clock() - started_s == pytest.approx(waited_s, abs=0.01)

    run_virtually(scenario())
