"""An interrupt at any call between an exit stack and its lock leaves the lock free."""

import contextlib
import gc
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import count
from pathlib import Path
from types import FrameType

import pytest

from dynamo_client import connect, sync
from dynamo_client.locks import LockHeld
from dynamo_client.sync import locks
from dynamo_node import Embedded

pytestmark = pytest.mark.slow

WAIT_MS = 20_000


@pytest.fixture
def ledger(tmp_path: Path) -> Iterator[sync.StrongTable]:
    with sync.connect(Embedded(tmp_path)) as db:
        yield db.strong("ledger")


def interrupt_at(step: int) -> None:
    """Raise KeyboardInterrupt at a call or return, which also ends the profiling."""
    steps = count()

    def profile(frame: FrameType, event: str, argument: object) -> None:
        is_between = frame.f_code.co_filename in (contextlib.__file__, locks.__file__)
        if is_between and next(steps) == step:
            raise KeyboardInterrupt

    sys.setprofile(profile)


def hold_in_a_stack(lock: locks.Lock) -> None:
    with ExitStack() as stack:
        stack.enter_context(lock)


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_no_interrupt_leaves_a_lock_held(ledger: sync.StrongTable) -> None:
    for step in count():
        with suppress(KeyboardInterrupt):
            interrupt_at(step)
            hold_in_a_stack(ledger.lock(str(step), ttl="1h"))
            sys.setprofile(None)
            break
    assert step > 20
    for each in range(step):
        with ledger.lock(str(each), wait_ms=WAIT_MS) as lock:
            assert lock.is_held
    gc.collect()  # coroutines that were interrupted before they began warn here, not later


def test_a_lock_that_is_kept_on_purpose_stays_held(ledger: sync.StrongTable) -> None:
    ledger.lock("explicit").__enter__()
    with ExitStack() as stack:
        moved = stack.enter_context(ledger.lock("moved"))
        stack.pop_all()
    stack.enter_context(ledger.lock("open"))
    ExitStack().enter_context(ledger.lock("dropped", ttl="1h"))
    gc.collect()
    with stack, ledger.lock("dropped", wait_ms=WAIT_MS):
        assert moved.is_held
        for key in "explicit", "moved", "open":
            with pytest.raises(LockHeld), ledger.lock(key, wait_ms=0):
                pass


async def test_an_asyncio_stack_releases_a_lock_whose_exit_is_skipped(tmp_path: Path) -> None:
    def profile(frame: FrameType, event: str, argument: object) -> None:
        if frame.f_code.co_qualname == "Lock.__aexit__":
            raise KeyboardInterrupt

    async def hold() -> None:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(ledger.lock("k", ttl="1h"))
            sys.setprofile(profile)

    async with connect(Embedded(tmp_path)) as db:
        ledger = db.strong("ledger")
        with pytest.raises(KeyboardInterrupt):
            await hold()
        async with ledger.lock("k", wait_ms=WAIT_MS) as lock:
            assert lock.is_held
