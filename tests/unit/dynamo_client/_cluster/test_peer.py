"""The client avoids nodes that reject writes."""

from dynamo.model.types import NodeId
from dynamo_client._cluster.peer import REJECTION_PENALTY_MS, Peer

LONG_MS = 3 * REJECTION_PENALTY_MS


def test_rejection_lasts_for_the_retry_after_or_the_minimum() -> None:
    peer = Peer(NodeId("n1"))
    assert not peer.rejects_writes(1000)
    for said_ms, holds_ms in (
        (LONG_MS, LONG_MS),
        (1, REJECTION_PENALTY_MS),
        (0, REJECTION_PENALTY_MS),
    ):
        peer.record_write_rejection(1000, said_ms)
        ends_ms = 1000 + holds_ms
        assert [peer.rejects_writes(at) for at in (1000, ends_ms - 1, ends_ms)] == [
            True,
            True,
            False,
        ]


def test_one_write_probes_after_a_rejection() -> None:
    peer = Peer(NodeId("n1"))
    peer.record_write_rejection(1000, LONG_MS)
    over_ms = 1000 + LONG_MS
    peer.record_write_attempt(over_ms)
    assert peer.rejects_writes(over_ms + 10)
    peer.record_write_success()
    assert not peer.rejects_writes(over_ms + 10)
    peer.record_write_attempt(over_ms + 20)
    assert not peer.rejects_writes(over_ms + 20)
