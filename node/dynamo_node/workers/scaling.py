"""Proposes the ring change that gives this node as many workers as it is configured to have."""

import shutil
import time
from collections.abc import Callable

import structlog

from dynamo.messages.admin.codec import build_request
from dynamo.messages.admin.commands import SetWorkers
from dynamo.messages.membership import AdminResponse
from dynamo.model.workers import node_of
from dynamo.ring.space import compute_headroom_bytes
from dynamo.ring.workers import count_workers
from dynamo.toolkit.process.ports import probe_port
from dynamo.util.quantities import format_bytes
from dynamo_node.runtime.node import Node

RETRY_S = 0.5
CANCELLED_RETRY_S = 60.0
"""The pause after an operator has cancelled the change, perhaps to make room for another."""
REMIND_S = 60.0
"""How often an unchanged reason for waiting is logged again."""
EMPTY_WORKER_BYTES = 128 << 20
"""The log segments that a new store allocates."""

log = structlog.get_logger()


class Scaling:
    def __init__(self, node: Node) -> None:
        self._node, self._me = node, node.config.node(node.me)
        assert isinstance(self._me.workers, int), "`auto` is resolved at the start"
        self.wanted: int = self._me.workers
        self._counted = (0, 0)
        """An epoch, and this node's workers in its ring."""
        self._retry_s, self._proposed_epoch = 0.0, 0
        self._logged = ("", 0.0)

    def is_done(self) -> bool:
        """Return whether the ring has the wanted number of workers, or lacks this node."""
        return self._count() in (0, self.wanted)

    async def advance(self, measure_used_bytes: Callable[[], int]) -> None:
        """Propose the change if it is needed and can finish. Otherwise log what it waits for."""
        topology, now_s = self._node.core.topology, time.monotonic()
        if self._proposed_epoch and topology.epoch >= self._proposed_epoch:
            if topology.is_joint:
                return
            self._proposed_epoch = 0
            self._retry_s = now_s + CANCELLED_RETRY_S
        if self.is_done() or now_s < self._retry_s:
            return
        self._retry_s = now_s + RETRY_S
        obstacle = self._check_cluster() or self._check_machine(measure_used_bytes())
        if reason := obstacle or await self._propose():
            self._log_waiting(reason, now_s)

    def _count(self) -> int:
        ring = self._node.core.topology.ring
        if self._counted[0] != ring.epoch:
            self._counted = ring.epoch, count_workers(ring.members)[self._node.me]
        return self._counted[1]

    def _check_cluster(self) -> str:
        node, topology = self._node, self._node.core.topology
        others = [member for member in topology.members if node_of(member) != node.me]
        if absent := sorted({node_of(member) for member in others if not node.is_linked(member)}):
            return f"{', '.join(absent)} cannot be reached"
        if topology.is_joint or topology.schema.before:
            return "another change is under way"
        if topology.schema.restores.of_cluster is not None:
            return "a restore is under way"
        return "" if node.is_serving() else "this node is rebuilding"

    def _check_machine(self, used_bytes: int) -> str:
        """A change that cannot finish would leave the moving partitions with larger quorums."""
        me, count = self._me, self._count()
        for worker in map(me.as_worker, range(count, self.wanted)):
            try:
                probe_port(worker.listens_at, worker.ports()[0])
            except OSError as error:
                return f"{worker.name} cannot use port {worker.ports()[0]}: {error.strerror}"
        if me.durability == "memory":
            return ""
        moving_bytes = used_bytes - used_bytes * min(count, self.wanted) // max(count, self.wanted)
        added_bytes = max(self.wanted - count, 0) * EMPTY_WORKER_BYTES
        needed_bytes = moving_bytes + added_bytes + me.limits.disk_reserve_bytes
        free_bytes = shutil.disk_usage(me.data).free
        needed_bytes += compute_headroom_bytes(used_bytes + free_bytes)
        if free_bytes < needed_bytes:
            return (
                f"moving the data between workers needs {format_bytes(needed_bytes)} of disk "
                f"space, but {format_bytes(free_bytes)} is free"
            )
        return ""

    async def _propose(self) -> str:
        """Return why the change was not decided; empty if it was."""
        node = self._node
        request = build_request(SetWorkers(node.me, self.wanted), node.core.topology.epoch)
        response = await node.call(request, 0, is_trusted=True)
        if not isinstance(response, AdminResponse):
            return "the node is not accepting commands"
        if response.verdict != "won":
            return response.text
        self._proposed_epoch = response.epoch
        log.info("changing the number of workers", before=self._count(), after=self.wanted)
        return ""

    def _log_waiting(self, reason: str, now_s: float) -> None:
        """A reason is a warning once it has lasted; most end within seconds."""
        is_new = reason != self._logged[0]
        if is_new or now_s >= self._logged[1] + REMIND_S:
            self._logged = reason, now_s
            write = log.info if is_new else log.warning
            write("waiting to change the number of workers", wanted=self.wanted, reason=reason)
