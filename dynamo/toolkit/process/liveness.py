"""Has a hung server restarted: its event loop keeps resetting a timer that runs elsewhere.

The timer is systemd's watchdog, or else a native thread that ends the process
(design/security.md#the-watchdog).

The native thread (`--watchdog-s`) is suspended with its process, so it may end the process just
when that resumes.
"""

import asyncio
import faulthandler
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

STARTUP_S = 3600.0
"""The timeout until the server is ready. Recovery may block the event loop for minutes, and a
shorter timeout would restart it for ever."""
RESETS_PER_TIMEOUT = 10


class LivenessTimer(NamedTuple):
    """Ends this process unless `reset` is called again within the timeout that it was given."""

    timeout_s: float
    reset: Callable[[float], None]

    def allow_startup(self) -> None:
        """Reset the timer for the time that a start may take."""
        self.reset(max(STARTUP_S, self.timeout_s))

    def allow_shutdown(self) -> None:
        """Reset the timer for a stop that was requested. Whoever asked has a timeout for it."""
        self.allow_startup()

    @asynccontextmanager
    async def waiting_to_start(self) -> AsyncIterator[None]:
        """Allow a wait of any length within the context, as long as the event loop runs."""
        patient = self._replace(timeout_s=max(STARTUP_S, self.timeout_s))
        resetting = asyncio.create_task(patient.keep_resetting())
        try:
            yield
        finally:
            resetting.cancel()
            self.allow_startup()

    async def keep_resetting(self, is_progressing: Callable[[], bool] = lambda: True) -> None:
        """Run until cancelled. The shutdown after a failure then has `timeout_s` to finish."""
        self.reset(self.timeout_s)
        while True:
            await asyncio.sleep(self.timeout_s / RESETS_PER_TIMEOUT)
            if is_progressing():
                self.reset(self.timeout_s)


def find_timer(exit_after_s: float | None = None) -> LivenessTimer | None:
    """Return the timers that were asked for as one, with the shorter timeout; None without any."""
    timers = [] if exit_after_s is None else [LivenessTimer(exit_after_s, _exit_after)]
    address, timeout_us = os.environ.get("NOTIFY_SOCKET"), os.environ.get("WATCHDOG_USEC", "")
    is_mine = os.environ.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
    if address and is_mine and timeout_us.isdecimal() and int(timeout_us):
        timers.append(LivenessTimer(int(timeout_us) / 1e6, lambda s: _notify_systemd(address, s)))

    def reset_all(timeout_s: float) -> None:
        for timer in timers:
            timer.reset(timeout_s)

    return LivenessTimer(min(timer.timeout_s for timer in timers), reset_all) if timers else None


def _exit_after(timeout_s: float) -> None:
    """The thread of faulthandler needs no GIL. It prints every stack, then exits with status 1."""
    faulthandler.dump_traceback_later(timeout_s, exit=True, file=2)


def _notify_systemd(address: str, timeout_s: float) -> None:
    """See sd_notify(3). A lost message is made up for by the next one."""
    message = f"WATCHDOG_USEC={round(timeout_s * 1e6)}\nWATCHDOG=1\n".encode()
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.setblocking(False)
        manager.sendto(message, "\0" + address[1:] if address[0] == "@" else address)
