"""Settings shared by all tests."""

import gc

from hypothesis import HealthCheck, settings

# Hypothesis's time limits would measure the machine's load rather than the code.
_loaded = settings()
settings.register_profile(
    "untimed",
    parent=_loaded,
    deadline=None,
    suppress_health_check=[*_loaded.suppress_health_check, HealthCheck.too_slow],
)
settings.load_profile("untimed")

gc.set_threshold(20_000)


def pytest_collection_finish():
    """Keep the collected tests out of full GC passes, which stall in-process clusters."""
    gc.collect()
    gc.freeze()
