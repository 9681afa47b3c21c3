"""The clocks of the `time` module, unaffected by freezegun and time-machine.

Clients, embedded stores and fixtures run inside applications, whose tests replace the clocks of the
whole process. Their code therefore imports this module as `time`.

See design/records.md#cluster-time.
"""

import asyncio
import sys
import time as system
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from threading import local
from types import BuiltinFunctionType
from typing import Any

from dynamo.errors import reraise_interrupt


class _Skipped(local):
    ns = 0


_skipped = _Skipped()
imitated_suspensions = 0
"""Counts those of all threads, for a reader that cannot wait for a node to report its time."""

process_time, thread_time = system.process_time, system.thread_time


def monotonic() -> float:
    read: Callable[[], float] = system.monotonic
    if type(read) is not BuiltinFunctionType:
        read = _bypass_freezegun(read, "monotonic")
    reading: float = read()
    return reading


def perf_counter() -> float:
    read: Callable[[], float] = system.perf_counter
    if type(read) is not BuiltinFunctionType:
        read = _bypass_freezegun(read, "perf_counter")
    reading: float = read()
    return reading


def time_ns() -> int:
    read: Callable[[], int] = system.time_ns
    if type(read) is not BuiltinFunctionType or "time_machine" in sys.modules:
        read = partial(_read_wall_clock, "time_ns")
    reading: int = read()
    return reading + _skipped.ns


def time() -> float:
    read: Callable[[], float] = system.time
    if type(read) is not BuiltinFunctionType or "time_machine" in sys.modules:
        read = partial(_read_wall_clock, "time")
    reading: float = read()
    return reading + _skipped.ns / 1e9


@contextmanager
def read_directly() -> Iterator[None]:
    """Save a call for each reading, in a process that runs no application code."""
    guarded = {name: globals()[name] for name in ("monotonic", "perf_counter", "time", "time_ns")}
    globals().update({name: getattr(system, name) for name in guarded})
    try:
        yield
    finally:
        globals().update(guarded)


def read_suspended_s() -> float:
    """Return how long the machine has slept since it booted, which `monotonic` leaves out."""
    if not hasattr(system, "CLOCK_MONOTONIC"):
        return 0.0
    clock = getattr(system, "CLOCK_BOOTTIME", system.CLOCK_MONOTONIC)  # on macOS, it counts sleep
    with_sleep_s = system.clock_gettime(clock)  # first, so that a delay never counts as sleep
    return with_sleep_s - monotonic() + _skipped.ns / 1e9


def imitate_suspension(duration_ms: int) -> None:
    """Make the calling thread's clocks read as if the machine had slept for so long."""
    global imitated_suspensions
    imitated_suspensions += 1
    _skipped.ns += duration_ms * 1_000_000


def choose_clock(loop_time: Callable[[], float]) -> Callable[[], float]:
    """Return an event loop's `time` method, or `monotonic` if that method could be frozen."""
    if loop_time is monotonic:  # freezegun replaces only the attributes of modules
        unwrapped: Callable[[], float] = _bypass_freezegun(system.monotonic, "monotonic")
        return unwrapped
    is_standard = getattr(loop_time, "__func__", None) is asyncio.BaseEventLoop.time
    return monotonic if is_standard else loop_time


class RealTimeLoop(asyncio.SelectorEventLoop):
    """An event loop whose timers keep firing while the application's clock is frozen."""

    time = staticmethod(monotonic)


def _bypass_freezegun(read: Any, name: str) -> Any:
    is_fake = getattr(read, "__module__", "") == "freezegun.api"
    return read.__globals__[f"real_{name}"] if is_fake else read


def _read_wall_clock(name: str) -> Any:
    if (original := _bypass_time_machine(name)) is not None:
        return original
    reading = _bypass_freezegun(getattr(system, name), name)()
    return _bypass_time_machine(name) or reading  # another thread may just have begun to travel


def _bypass_time_machine(name: str) -> Any:
    """Return the real reading while time-machine travels, and otherwise None."""
    hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    try:
        return None if hatch is None or not hatch.is_travelling() else getattr(hatch.time, name)()
    except ValueError as error:
        reraise_interrupt(error)
        return None
