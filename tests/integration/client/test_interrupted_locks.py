"""An interrupt cannot keep a lock whose block has ended, and no other lock is released."""

import contextlib
import gc
import sys
import weakref
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import count
from pathlib import Path
from types import FrameType

import pytest

from dynamo_client import connect, sync
from dynamo_client.locks import LockHeld
from dynamo_client.sync import locks
from dynamo_node import Embedded, ThreadedCluster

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


def hold(lock: locks.Lock) -> None:
    with lock:
        pass


def hold_in_a_stack(lock: locks.Lock) -> None:
    stack = ExitStack()
    try:
        with stack:
            stack.enter_context(lock)
    except KeyboardInterrupt:  # it may have skipped the stack's own exit
        stack.close()
        raise


@pytest.mark.parametrize("use", [hold, hold_in_a_stack])
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_no_interrupt_leaves_a_lock_held(
    ledger: sync.StrongTable, use: Callable[[locks.Lock], None]
) -> None:
    for step in count():
        with suppress(KeyboardInterrupt):
            interrupt_at(step)
            use(ledger.lock(str(step), ttl="1h"))
            sys.setprofile(None)
            break
    assert step > (5 if use is hold else 20)
    for each in range(step):
        with ledger.lock(str(each), wait_ms=WAIT_MS) as lock:
            assert lock.is_held
    gc.collect()  # coroutines that were interrupted before they began warn here, not later


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_no_interrupt_defeats_an_explicit_exit(ledger: sync.StrongTable) -> None:
    kept = []
    for step in count():
        kept.append(lock := ledger.lock(str(step), ttl="1h").__enter__())
        with suppress(KeyboardInterrupt):
            interrupt_at(step)
            lock.__exit__(None, None, None)
            sys.setprofile(None)
            break
    assert step > 3
    for each in range(step):
        with ledger.lock(str(each), wait_ms=WAIT_MS):
            assert not kept[each].is_held
    gc.collect()


def test_an_exit_that_the_renewer_overtakes_reports_no_loss(ledger: sync.StrongTable) -> None:
    def wait_for_release(frame: FrameType, event: str, argument: object) -> None:
        sys.setprofile(None)
        with ledger.lock("k", wait_ms=WAIT_MS) as successor:
            tokens.append(successor.token)

    lock, tokens = ledger.lock("k", ttl="1h").__enter__(), list[int]()
    sys.setprofile(wait_for_release)
    lock.__exit__(None, None, None)
    assert tokens[0] > lock.token


def interrupt_on_entry(function: str) -> None:
    def profile(frame: FrameType, event: str, argument: object) -> None:
        if frame.f_code.co_qualname == function:
            raise KeyboardInterrupt

    sys.setprofile(profile)


def wait_for_renewers(ledger: sync.StrongTable) -> None:
    """Return once the renewers of all earlier locks have checked whether their block has ended."""

    def skip_exit() -> None:
        with ledger.lock("marker", ttl="1h"):
            interrupt_on_entry("Lock.__exit__")

    gc.collect()
    with pytest.raises(KeyboardInterrupt):
        skip_exit()
    with ledger.lock("marker", wait_ms=WAIT_MS):
        pass


def test_a_lock_that_is_kept_on_purpose_stays_held(ledger: sync.StrongTable) -> None:
    def keep_after_success() -> None:
        with ExitStack() as stack:
            stack.enter_context(ledger.lock("moved"))
            stack.pop_all()
        stack.enter_context(ledger.lock("late"))

    keep_after_success()
    ledger.lock("explicit").__enter__()
    with ExitStack() as stack:
        stack.enter_context(ledger.lock("open"))
        ExitStack().enter_context(ledger.lock("dropped"))
        wait_for_renewers(ledger)
        for key in "explicit", "moved", "late", "open", "dropped":
            with pytest.raises(LockHeld), ledger.lock(key, wait_ms=0):
                pass


def test_a_held_lock_keeps_its_connection_open() -> None:
    with ThreadedCluster(1) as cluster:
        lock = sync.connect(cluster.seeds).strong("ledger").lock("k").__enter__()
        connection, lease = weakref.ref(lock._caller), lock._lock
        del lock
        gc.collect()
        caller = connection()
        assert caller is not None
        assert lease.is_held
        caller.close()
        assert not lease.is_held


async def test_an_asyncio_stack_releases_a_lock_whose_exit_is_skipped(tmp_path: Path) -> None:
    async def hold() -> None:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(ledger.lock("k", ttl="1h"))
            interrupt_on_entry("Lock.__aexit__")

    async with connect(Embedded(tmp_path)) as db:
        ledger = db.strong("ledger")
        with pytest.raises(KeyboardInterrupt):
            await hold()
        async with ledger.lock("k", wait_ms=WAIT_MS) as lock:
            assert lock.is_held
