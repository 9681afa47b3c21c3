"""Scrape a local node's Prometheus endpoint."""

import asyncio
from collections.abc import Callable
from urllib.request import urlopen

from timing.polling import pause

from dynamo_bench.harness.http import parse_samples

DEADLINE_S = 30.0


async def metrics(frames_port: int) -> dict[str, float]:
    """Return the unlabelled samples of the node with this native port."""
    url = f"http://127.0.0.1:{frames_port + 200}/metrics"
    text = await asyncio.to_thread(lambda: urlopen(url, timeout=DEADLINE_S).read().decode())
    return {each.name: each.value for each in parse_samples(text, lambda line: "{" not in line)}


async def until_metrics(
    frames_port: int, condition: Callable[[dict[str, float]], bool], what: str
) -> dict[str, float]:
    """Poll until the metrics satisfy `condition` and return them; fail after DEADLINE_S."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + DEADLINE_S
    while not condition(found := await metrics(frames_port)):
        assert loop.time() < deadline, f"not within {DEADLINE_S:g} s: {what}"
        await pause()
    return found
