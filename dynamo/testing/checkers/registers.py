"""Checks that deleted strong items are collected."""

from dynamo.limits import Timing
from dynamo.model.keys import REGISTERS
from dynamo.records.idempotency import is_keyed
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo.testing.cluster.cluster import Cluster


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
    return any(
        register.payload is None and not any(is_keyed(each) for each, _ in register.outcomes)
        for register in registers
    )
