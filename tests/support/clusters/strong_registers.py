"""Write, inspect and corrupt the registers of a strong table in a `MembershipCluster`."""

from dataclasses import replace
from typing import Any

from clusters.membership_cluster import N1, MembershipCluster
from dynamo.config import builtin
from dynamo.messages.strong import (
    ACCEPTOR_STATE_REQUEST,
    STRONG_PUT,
    AcceptorStateRequest,
    StrongPut,
)
from dynamo.model.keys import item_key, register_key
from dynamo.model.types import Instant, ItemKey, NodeId, TableId
from dynamo.records.record import operation_id
from dynamo.ring.hashing import partition_of, token_of
from dynamo.ring.joint import Rings
from dynamo.strong.acceptor import Acceptor, Ballot
from dynamo.strong.register import ANY_VERSION
from dynamo.testing.cluster.in_memory import InMemoryCluster

LEDGER = TableId(8)
KEYS = [b"key-%d" % number for number in range(20)]
RINGS = Rings(InMemoryCluster(builtin()).ring)
TABLE = replace(builtin().tables[0], conflict_rule="strong")
KEY, STAMP = b"key", 1 << 39


def written() -> MembershipCluster:
    """Three nodes that have decided something about each key."""
    cluster = MembershipCluster()
    for number, key in enumerate(KEYS, 1):
        change = (ANY_VERSION, b"v", operation_id(1 << 40 | number, 1, number), False)
        put = StrongPut(STRONG_PUT, cluster.next_id(), 0, 0, LEDGER, key, b"", *change)
        assert cluster.ask(N1, put).version == 1
    return cluster


def item(cluster: MembershipCluster, key: bytes) -> ItemKey:
    return item_key(partition_of(token_of(LEDGER, key), cluster.partitions), LEDGER, key, b"")


def accepted(cluster: MembershipCluster, node: NodeId, key: bytes) -> Ballot:
    """The ballot of what a node holds."""
    held = cluster.stores[node].get(register_key(item(cluster, key)))
    assert held is not None
    return Acceptor.decoded(held).accepted


def vote(cluster: MembershipCluster, node: str, key: bytes) -> tuple[int, object]:
    """What a node answers to a proposer of its epoch: (kind, why or ballot)."""
    core = cluster.cores[node]  # type: ignore[index]
    epoch = core.topology.epoch
    request = AcceptorStateRequest(ACCEPTOR_STATE_REQUEST, 1, item(cluster, key), epoch, (0, 0, ""))
    (answer,) = core.kernel._handlers[AcceptorStateRequest](N1, request, Instant(cluster.now_ms, 0))
    return answer.message.kind, answer.message[2]


def damage(cluster: MembershipCluster, node: Any, key: bytes) -> Acceptor:
    """Corrupt a register and return its previous state."""
    store_key, store = register_key(item(cluster, key)), cluster.stores[node]
    before = Acceptor.decoded(store.get(store_key) or b"")
    store._records[store_key] = b"damaged"
    return before


def put(cluster, payload, expected=ANY_VERSION, retried=False):
    id = cluster.next_id()
    change = (expected, payload, operation_id(1 << 40 | id, 1, id), retried)
    return cluster.ask(N1, StrongPut(STRONG_PUT, id, 0, 0, LEDGER, KEY, b"", *change))
