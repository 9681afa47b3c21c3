"""Strong operations on an in-memory cluster."""

from itertools import count
from typing import Any

from clusters.disk_cluster import DiskCluster
from dynamo.config import ClusterConfig
from dynamo.messages.strong import STRONG_GET, STRONG_PUT, StrongGet, StrongPut, StrongResponse
from dynamo.model.types import OperationId, TableId
from dynamo.strong.register import ANY_VERSION, Verdict

LEDGER = TableId(8)
PAXOS_REQUESTS = ("PrepareRequest", "AcceptRequest", "AcceptorStateRequest")


class Ledger(DiskCluster):
    """An in-memory cluster with helpers for the strong `ledger` table."""

    def __init__(self, nodes: int = 3, config: ClusterConfig | None = None) -> None:
        super().__init__(nodes, config)
        self.numbers = count(1000)

    def begin(
        self,
        at: str,
        payload: bytes | None,
        expected: int = ANY_VERSION,
        operation: OperationId | None = None,
        *,
        retried: bool = False,
        key: bytes = b"k",
    ) -> int:
        id, operation = next(self.numbers), operation or self.operation()
        put = StrongPut(
            STRONG_PUT, id, 0, 0, LEDGER, key, b"", expected, payload, operation, retried
        )
        self.feed_message(at, put)
        return id

    def change(self, at: str, payload: bytes | None, expected: int = ANY_VERSION, **more: Any):
        id = self.begin(at, payload, expected, **more)
        self.settle()
        return self.answers.get(id)

    def get_item(self, at: str, key: bytes = b"k") -> Any:
        id = next(self.numbers)
        self.feed_message(at, StrongGet(STRONG_GET, id, 0, 0, LEDGER, key, b""))
        self.settle()
        return self.answers.get(id)

    def take_request_counts(self) -> dict[str, int]:
        """Return and reset the counts of Paxos requests between nodes."""
        found = {kind: self.sent[kind] for kind in PAXOS_REQUESTS if self.sent[kind]}
        self.sent.clear()
        return found


def result_of(answer: Any) -> tuple[Any, ...]:
    assert isinstance(answer, StrongResponse), answer
    return Verdict(answer.verdict), answer.version, answer.payload
