"""Inspect the batches of strong puts that a fake cluster receives, or drop their responses."""

from dynamo.messages.events import Received
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUT, STRONG_PUTS, StrongPut
from dynamo.wire import Link
from fakes.cluster import FakeCluster, FakeNode, Raw

KEYS = [f"k{number}" for number in range(30)]


def list_retries(cluster: FakeCluster) -> list[bool]:
    return [StrongPut(*raw).retried for raw in cluster.requests(STRONG_PUT)]


def count_writes(node: FakeNode) -> int:
    return sum(len(raw[5]) for raw in node.requests(STRONG_PUTS))


def apply_in_silence(node: FakeNode, link: Link, message: Raw) -> None:
    ids = [message[1] | n << ITEM_ID_SHIFT for n in range(1, len(message[5]) + 1)]
    node.dropped_responses.update(ids)
    node.feed_later(Received(node.number(link), (message,)))
