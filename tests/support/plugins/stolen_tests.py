"""Keeps a test from seeing what a later test of its module did to their shared fixtures.

With `--dist worksteal`, a worker that has run the end of a module may be given its middle next.
"""

import pytest

_POSITION = pytest.StashKey[int]()


@pytest.hookimpl(wrapper=True)
def pytest_runtestloop(session):
    for position, item in enumerate(session.items):
        item.stash[_POSITION] = position
    return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    """Tear down all fixtures before going back, as pytest does if there is no next test."""
    if nextitem is None or nextitem.stash[_POSITION] >= item.stash[_POSITION]:
        return None
    return item.config.hook.pytest_runtest_protocol(item=item, nextitem=None)
