"""A circuit breaker for `IGNORE_EXCEPTIONS`, so that calls do not each wait for a timeout.

The breaker is open exactly while its probe thread runs. A forked child has no such thread, and so
starts with a closed breaker.
"""

import atexit
import logging
import threading
import time
from collections.abc import Callable

from dynamo.errors import DynamoError, Overloaded, StorageFailed, Unavailable
from dynamo.operations.overload import is_disk_full

PROBE_INTERVAL_S = 0.1
"""Raising it drops more writes after the cluster has recovered; lowering it costs more requests."""
REOPEN_INTERVAL_S = 5.0
"""The same for a directory that cannot be opened, where each probe starts a process."""
IDLE_S = 60.0
"""Probing ends this long after the last call. The next call then tries the cluster itself."""

OUTAGES = (Unavailable, StorageFailed)

logger = logging.getLogger("dynamo_client.django")

_exiting = threading.Event()
"""Ends the probes, which would otherwise reconnect while the interpreter shuts down."""
atexit.register(_exiting.set)


class CircuitBreaker:
    """`probe` makes a request, and raises one of OUTAGES while the outage lasts."""

    def __init__(self, table: str, probe: Callable[[], object]) -> None:
        self._table, self._probe = table, probe
        self._thread: threading.Thread | None = None
        self._skipped_calls, self._last_call_s = 0, 0.0

    def skips_call(self) -> bool:
        """Return whether the breaker is open, and count the call if so."""
        if not self._is_open():
            return False
        self._skipped_calls += 1
        self._last_call_s = time.monotonic()
        return True

    def record_failure(self, call: str, error: DynamoError) -> None:
        """Log an ignored error, and open the breaker if the error indicates an outage."""
        logger.warning("Ignored a failed %s on the cache %s: %s", call, self._table, error)
        is_refusal = isinstance(error, Overloaded) or is_disk_full(error)
        if isinstance(error, OUTAGES) and not is_refusal and not self._is_open():
            self._skipped_calls, self._last_call_s = 0, time.monotonic()
            thread = threading.Thread(target=self._run, name="dynamo-cache-probe", daemon=True)
            self._thread = thread
            thread.start()

    def _is_open(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def _run(self) -> None:
        while (error := self._find_outage()) and time.monotonic() - self._last_call_s < IDLE_S:
            pause_s = REOPEN_INTERVAL_S if isinstance(error, StorageFailed) else PROBE_INTERVAL_S
            if _exiting.wait(pause_s):
                return
        logger.warning(
            "Resuming calls to the cache %s; %d were skipped", self._table, self._skipped_calls
        )

    def _find_outage(self) -> DynamoError | None:
        try:
            self._probe()
        except DynamoError as error:  # the next call raises any other error to the application
            return error if isinstance(error, OUTAGES) else None
        return None
