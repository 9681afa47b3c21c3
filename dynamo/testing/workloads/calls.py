"""A simulated client's connections and pending requests.

Each request's callback runs exactly once: with the response, with LOST if the request may have been
processed, or with UNREACHABLE if it was never sent. Late responses are ignored.
"""

from collections.abc import Callable
from typing import Any

from dynamo.messages.membership import CLIENT_EPOCH, ClientEpoch
from dynamo.messages.registry import Message, parse
from dynamo.messages.strong import ITEM_ID_SHIFT, STRONG_PUTS, StrongPuts
from dynamo.model.types import NodeId
from dynamo.testing.cluster.cluster import Cluster
from dynamo.testing.cluster.network import DIALER, Connection, Messages
from dynamo.testing.workloads.batches import (
    LOST,
    UNREACHABLE,
    PendingRequest,
    Then,
    combine_requests,
)


class Calls:
    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self.name = cluster, name
        cluster.locate(name)
        self._world = cluster.world
        self._connections: dict[NodeId, Connection] = {}
        self._pending: dict[int, tuple[Then, NodeId]] = {}
        self._batch: list[PendingRequest] | None = None
        self._epoch = 1
        self._last_id = 0

    def next_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def call(self, node: NodeId, message: Message, then: Then, timeout_ms: float) -> None:
        """Send a request, connecting first if necessary."""
        if self._batch is not None:
            self._batch.append(PendingRequest(node, message, then, timeout_ms))
            return
        if node in self._connections:
            self._send(node, message, then, timeout_ms)
            return
        network = self._cluster.network
        latency = 3 * network.latency_ms(network.route(self.name, node))
        self._world.at(latency, self._connect, node, message, then, timeout_ms)

    def send_batched(self, begin: Callable[[], None]) -> None:
        """Send the requests that `begin` makes as batches."""
        for request in combine_requests(self._collect(begin), self.next_id):
            self.call(*request)

    def send_in_one_frame(self, begin: Callable[[], None]) -> None:
        """Send the requests that `begin` makes to the first one's node, together if connected."""
        requests = self._collect(begin)
        node = requests[0].node
        if node not in self._connections:
            for request in requests:
                self.call(*request)
            return
        self._connections[node].send(DIALER, tuple(request.message for request in requests))
        for _, message, then, timeout_ms in requests:
            self._pending[message.id] = (then, node)
            self._world.at(timeout_ms, self._time_out, message.id)

    def send_strong_puts(self, begin: Callable[[], None]) -> None:
        """Like `send_in_one_frame`, for the first attempts of strong puts, as one `StrongPuts`."""
        requests = self._collect(begin)
        node, first, id = requests[0].node, requests[0].message, self.next_id()
        if node not in self._connections:
            for request in requests:
                self.call(*request)
            return
        ids = [id | number << ITEM_ID_SHIFT for number in range(1, len(requests) + 1)]
        for item_id, (_, _, then, timeout_ms) in zip(ids, requests, strict=True):
            self._pending[item_id] = (then, node)
            self._world.at(timeout_ms, self._time_out, item_id)

        def refuse_all(response: Any) -> None:
            for item_id in ids if response != LOST else ():
                if (pending := self._pending.pop(item_id, None)) is not None:
                    pending[0](response)

        writes = tuple((*each.message[5:10], each.message.ttl_ms) for each in requests)
        batch = StrongPuts(STRONG_PUTS, id, first.deadline_ms, first.epoch, first.table, writes)
        self._send(node, batch, refuse_all, max(each.timeout_ms for each in requests))

    def send_one_way(self, node: NodeId, message: Message) -> None:
        """Send a message that has no response, if a connection is open."""
        if (connection := self._connections.get(node)) is not None:
            connection.send(DIALER, (message,))

    def announce_epoch(self, epoch: int) -> None:
        """Announce the client's ring epoch on current and future connections."""
        self._epoch = epoch
        for connection in self._connections.values():
            connection.send(DIALER, (ClientEpoch(CLIENT_EPOCH, epoch),))

    def received(self, connection: Connection, messages: Messages, sent_ms: float) -> None:
        for message in messages:
            pending = self._pending.pop(message[1], None)
            if pending is not None:
                pending[0](parse(message))

    def lost(self, connection: Connection, reason: str) -> None:
        """Fail the requests that were pending on a closed connection."""
        node = NodeId(connection.names[1])
        if self._connections.get(node) is connection:
            del self._connections[node]
            for id in [id for id, (_, target) in self._pending.items() if target == node]:
                self._pending.pop(id)[0](LOST)

    def _collect(self, begin: Callable[[], None]) -> list[PendingRequest]:
        self._batch = requests = list[PendingRequest]()
        try:
            begin()
        finally:
            self._batch = None
        return requests

    def _connect(self, node: NodeId, message: Message, then: Then, timeout_ms: float) -> None:
        if node not in self._connections:
            process = self._cluster.accepting(node)
            if process is None or not self._cluster.network.reaches(self.name, node):
                then(UNREACHABLE)
                return
            connection = self._cluster.network.connect((self.name, node), (self, process))
            self._connections[node] = connection
            process.links.accept_client(connection)
            connection.send(DIALER, (ClientEpoch(CLIENT_EPOCH, self._epoch),))
        self._send(node, message, then, timeout_ms)

    def _send(self, node: NodeId, message: Any, then: Then, timeout_ms: float) -> None:
        self._pending[message.id] = (then, node)
        self._connections[node].send(DIALER, (message,))
        self._world.at(timeout_ms, self._time_out, message.id)

    def _time_out(self, id: int) -> None:
        pending = self._pending.pop(id, None)
        if pending is not None:
            pending[0](LOST)
