"""Notice that the store was restored, and name each restore (design/shop.md#restores).

    shop_config    `restore seal` -> StoreIdentity

Invariant: a new restore id comes with a heartbeat above all earlier ones, so each witness of the
same restore causes at most one id.
"""

import secrets
from collections.abc import Mapping
from typing import NamedTuple

import structlog

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop.config_pb2 import CheckRestoreRequest
from dynamo_shop.runtime.service import WallClock
from dynamo_shop.store.seals import Seal, read_seal, write_seal
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.util.deadline import Deadline

CONFIG = TableSpec("shop_config", "strong")
HEARTBEAT_MS = 5_000
"""Raising it hides a copy of the data directories that is younger; lowering it adds writes."""


class StoreIdentity(NamedTuple):
    restore_id: str = ""
    cluster_restore_id: str = ""
    table_ids: Mapping[str, int] = {}
    heartbeat: int = 0
    written_ms: int = 0
    loss_ms: int = 0


class RestoreDetector:
    """Every method may raise DynamoError."""

    def __init__(self, tables: Tables, wall_ms: WallClock) -> None:
        self._tables, self._table, self._wall_ms = tables, tables.strong(CONFIG.name), wall_ms

    async def check(
        self, request: CheckRestoreRequest, deadline: Deadline, *, must_beat: bool = False
    ) -> StoreIdentity:
        """Return the identity, after recording any restore that it or the request shows."""
        request.seen_heartbeat = min(request.seen_heartbeat, 1 << 62)  # leaves room in an int64
        while True:
            seal = await read_seal(self._table, deadline)
            old = StoreIdentity(*(seal.content or ())[: len(StoreIdentity._fields)])
            evidence = self._find_evidence(seal, old, request)
            new = self._advance(old, bool(evidence), request.seen_heartbeat)
            is_due = must_beat or abs(new.written_ms - old.written_ms) >= HEARTBEAT_MS
            if not (evidence or is_due or new.table_ids != old.table_ids):
                return old
            try:
                await write_seal(self._table, seal, list(new), Deadline(deadline.left_ms() / 2))
            except Conflict:
                must_beat = False  # another process has done it
                continue
            except DynamoError:
                if evidence:
                    raise
                return old  # settings stay readable on a full disk
            if evidence:
                structlog.get_logger().warning(
                    "the store was restored; see /staff/stuck", id=new.restore_id, evidence=evidence
                )
            return new

    async def declare(self, deadline: Deadline) -> str:
        """Record a restore on an operator's word, and return its id."""
        id = (await self.check(CheckRestoreRequest(), deadline)).restore_id
        request = CheckRestoreRequest(evidence="an operator has reported it", restore_id=id)
        return (await self.check(request, deadline)).restore_id

    def _find_evidence(self, seal: Seal, old: StoreIdentity, request: CheckRestoreRequest) -> str:
        if self._tables.get_restore_id() != old.cluster_restore_id:
            return "the cluster reports a restore"
        if seal.is_broken:
            return f"the table {CONFIG.name} was rewritten"
        for name, id in self._tables.get_table_ids().items():
            if id > old.table_ids.get(name, id):  # a lower id comes from an outdated view
                return f"the table {name} was replaced"
        if self._tables.get_loss_ms() > old.loss_ms:
            return "one of the shop's tables may have lost writes"
        if request.seen_heartbeat > old.heartbeat:
            return "a running process has seen a later state"
        return request.evidence if request.restore_id == old.restore_id else ""

    def _advance(self, old: StoreIdentity, was_restored: bool, seen: int) -> StoreIdentity:
        now_ms, current = self._wall_ms(), self._tables.get_table_ids()
        if not was_restored:
            ids = {name: id for name, id in current.items() if id} | dict(old.table_ids)
            ids |= {name: 0 for name in ids if current.get(name) == 0}
            return old._replace(table_ids=ids, heartbeat=old.heartbeat + 1, written_ms=now_ms)
        cluster = self._tables.get_restore_id()
        id = f"R{secrets.token_hex(4).upper()}"
        heartbeat = max(old.heartbeat, seen, now_ms) + 1
        kept = old.table_ids if cluster == old.cluster_restore_id else {}
        loss_ms = max(old.loss_ms, self._tables.get_loss_ms())
        return StoreIdentity(id, cluster, {**kept, **current}, heartbeat, now_ms, loss_ms)
