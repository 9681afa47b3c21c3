"""Checks that the owners of strong items converge, and that deleted items are collected."""

from collections.abc import Iterable

from dynamo.limits import Timing
from dynamo.model.keys import REGISTERS, partition_of_key, register_key, table_of_key
from dynamo.model.types import ItemKey
from dynamo.strong.acceptor import INITIAL_ACCEPTOR, Acceptor
from dynamo.strong.register import decode_register
from dynamo.testing.cluster.cluster import Cluster


def registers_agree(cluster: Cluster, items: Iterable[ItemKey]) -> bool:
    """Return whether each item has the same ballot and value on the disks of all its owners.

    A majority has each decided value or a later one, so every owner then has.
    """
    for item in items:
        n, key = cluster.table(table_of_key(item)).placement, register_key(item)
        owners = cluster.topology.ring.preference_list(partition_of_key(item), n)
        stored = [cluster.machines[owner].disk.durable.get(key) for owner in owners]
        states = [Acceptor.decoded(data) if data else INITIAL_ACCEPTOR for data in stored]
        if len({(state.accepted, state.value) for state in states}) > 1:
            return False
    return True


def collects_tombstones(cluster: Cluster) -> bool:
    """Return whether tombstones can get old enough within a run."""
    return cluster.config.timing.tombstone_age_ms < Timing().tombstone_age_ms


def has_deleted_registers(cluster: Cluster) -> bool:
    """Return whether a member stores a deleted item that no idempotency key keeps for longer."""
    registers = [
        decode_register(Acceptor.decoded(data).value)
        for machine in cluster.members()
        if machine.process is not None
        for _, data in machine.process.store.engine.scan(*REGISTERS, 1 << 20)
    ]
    return any(register.payload is None and not register.has_keys for register in registers)
