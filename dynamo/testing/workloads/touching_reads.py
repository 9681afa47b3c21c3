"""The TTL workload with `GetAndTouch` in place of `Touch`, and with deletes.

Its result must obey the bounds of a touch and be the latest value. After an acknowledged delete it
must find nothing, even if its coordinator has missed the delete.

See design/records.md#touches.
"""

from typing import Any

from dynamo.messages.kv import PUT, Put
from dynamo.messages.ttl import GET_AND_TOUCH, GetAndTouch
from dynamo.model.pr import NO_PR
from dynamo.testing.cluster.store import Violation
from dynamo.testing.workloads.ttl import THINK_MS, TtlClient

DELETE_SHARE = 0.15
READS_AFTER_DELETE = 5


class TouchingReadClient(TtlClient):
    """Keeps a session alive with `GetAndTouch`, and sometimes logs out."""

    first_client = 1400

    def _act(self) -> None:
        if self.world.now < self._expiry_min_ms and self.rng.random() < DELETE_SHARE:
            self._delete()
        else:
            super()._act()

    def _build_touch(self) -> GetAndTouch:
        return GetAndTouch._make((GET_AND_TOUCH, *self._head(), self._ttl_ms, 0, 0, 0, b"", NO_PR))

    def _is_found(self, response: Any) -> bool:
        if any(payload != self._payload for payload in response.payloads):
            raise Violation(f"{self.name} touched {response.payloads}: {self._describe()}")
        if response.payloads:
            self._context = response.context
        return bool(response.payloads)

    def _delete(self) -> None:
        """Delete the value, which the context covers, until that is acknowledged."""
        written = self._context, None, self._operation(), 0, True, False, 0

        def on_response(response: Any) -> None:
            if self._record_response(response, "ttl delete"):
                self._read_deleted(READS_AFTER_DELETE)
            else:
                self.world.at(THINK_MS, self._delete)

        self._send(Put._make((PUT, *self._head(), *written)), on_response)

    def _read_deleted(self, left: int) -> None:
        if not left:
            self._expiry_min_ms = self._expiry_max_ms = self._gone_ms = 0.0
            self.next()
            return

        def on_response(response: Any) -> None:
            if self._record_response(response, "ttl touch of deleted") and response.payloads:
                raise Violation(f"{self.name} touched a deleted value: {self._describe()}")
            self.world.at(self.rng.uniform(0, THINK_MS), self._read_deleted, left - 1)

        self._send(self._build_touch(), on_response)
