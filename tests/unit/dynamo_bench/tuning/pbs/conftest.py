"""The observer probes for a fixed time, which the machine's load must not use up."""

from steady_loop import SteadyLoop


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    return {"steady": SteadyLoop}
