"""What works on Windows: the client and the `dynamo` command, but no server."""

import sys
import time
from collections.abc import Callable
from math import inf

INTERRUPT_POLL_S = 0.1
"""How long a wait may delay Ctrl-C on Windows."""


def require_posix(subject: str, error_type: type[BaseException]) -> None:
    """Raise `error_type` on Windows."""
    if sys.platform == "win32":
        raise error_type(f"{subject} does not work on Windows; use WSL or a Linux container")


def wait_interruptibly(wait: Callable[..., bool], timeout_s: float = inf) -> bool:
    """Call a lock's `acquire` or an event's `wait`, which on Windows would ignore Ctrl-C."""
    if sys.platform != "win32":
        return wait() if timeout_s == inf else wait(timeout=timeout_s)
    deadline_s = time.monotonic() + timeout_s
    while (left_s := deadline_s - time.monotonic()) > INTERRUPT_POLL_S:
        if wait(timeout=INTERRUPT_POLL_S):
            return True
    return wait(timeout=max(left_s, 0))
