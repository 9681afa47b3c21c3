"""Keeps clients away from the tables of an unfinished restore.

Invariant: between the first and the last epoch of a restore, a node refuses every client request
for its tables. Reads too: they would show a part as the whole, and a strong one could decide that
an item is absent. A cluster's restore also closes table and member commands, and snapshots.

The restorer of one table writes as any client does, so it presents the restore's token. That is no
secret: access control is the guard's job.

See design/backups.md#restores-close-their-tables.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from dynamo.component import Component, Handler
from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, ProtocolViolation
from dynamo.messages.admin.codec import parse_if_valid
from dynamo.messages.admin.commands import FinalizeUpgrade, RestoreCommand, TableCommand
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import REPLICA_REFUSED, ClusterResponse, ReplicaRefused, failed
from dynamo.messages.membership import (
    ADMIN_RESPONSE,
    AdminRequest,
    AdminResponse,
)
from dynamo.messages.permissions import Scope
from dynamo.messages.registry import SPECS, parse
from dynamo.messages.snapshot import BeginSnapshot, RestoreAccess
from dynamo.model.restores import RESTORED_FLAG, RESTORING_FLAG, Restore, Restores
from dynamo.model.rewinds import REWINDS_KEY, REWOUND_KEY, TORN_KEY, Rewinds
from dynamo.model.types import Instant, TableId
from dynamo.security.authorization import find_targets

RETRY_MS = 1000
"""The retry delay suggested to clients."""
_CLUSTER = Restore("", "", 0)
"""Stands for a half-loaded restore that an earlier release ran without epochs."""


class RestoreFence(Component):
    def __init__(
        self,
        restores: Restores,
        rewinds: Rewinds,
        tables: Mapping[TableId, TableConfig],
        epoch: Callable[[], int],
        is_loading: Callable[[], bool],
        previous: RestoreFence | None,
    ) -> None:
        """`is_loading` returns whether the store holds a half-loaded restore without epochs."""
        self._restores, self._rewinds, self._tables = restores, rewinds, tables
        self._epoch, self._is_loading = epoch, is_loading
        self._tokens: dict[Source, str] = previous._tokens if previous else {}
        self.is_active: Callable[[], bool] = (lambda: True) if restores.open else is_loading
        """Returns whether any table is closed."""

    def closes_cluster(self) -> bool:
        return self._restores.of_cluster is not None or self._is_loading()

    def closes_table(self, id: TableId) -> bool:
        """Return whether a table is half restored, so that no expiry or GC may touch it."""
        if not self._restores.open:
            return self._is_loading()
        table = self._tables.get(id)
        return table is not None and self._restores.find(table.name) is not None

    def closes_name(self, table: str) -> bool:
        """Like `closes_table`, and also for a table that the restore has yet to create."""
        return self._is_loading() or self._restores.find(table) is not None

    def handlers(self) -> dict[type[Any], Handler]:
        return {RestoreAccess: self._grant_access}

    def client_disconnected(self, client: int) -> None:
        self._tokens.pop(client, None)

    def status(self, now_ms: float) -> dict[str, Any]:
        open = self._restores.open or ((_CLUSTER,) if self._is_loading() else ())
        status: dict[str, Any] = {"restores": [restore.describe() for restore in open]}
        if self._rewinds.is_torn and not self._rewinds.is_one_instant:
            status["torn_ms"] = self._rewinds.time_ms
        if self._rewinds.losses:
            status["table_losses_ms"] = self._rewinds.losses
        return status

    def flag_tables(self, response: ClusterResponse) -> ClusterResponse:
        """Tell a client of the latest rewind, and which tables a restore has created or closed."""
        restores, rewinds = self._restores, self._rewinds
        if not (restores.open or restores.end_id or rewinds.latest_ms):
            return response
        tables = tuple(dict(table) for table in response.tables)  # responses share the originals
        for table in tables:
            if rewinds.latest_ms:
                table[REWOUND_KEY], table[TORN_KEY] = rewinds.latest_ms, rewinds.needs_resets
            if restores.has_created(table["id"]):
                table[RESTORED_FLAG] = True
            if restores.find(table["name"]) is not None:
                table[RESTORING_FLAG] = True
        if tables and rewinds.latest_ms:
            tables[0][REWINDS_KEY] = rewinds.as_value()
        return response._replace(tables=tables)

    def filter(
        self, client: int, messages: Sequence[tuple[Any, ...]]
    ) -> tuple[list[tuple[Any, ...]], list[Effect]]:
        """Return the messages to handle, and the responses to the others."""
        accepted: list[tuple[Any, ...]] = []
        refusals: list[Effect] = []
        for raw in messages:
            try:
                message: Any = parse(raw)
            except ProtocolViolation:  # the kernel reports it
                accepted.append(raw)
                continue
            if type(message) is RestoreAccess:  # it applies to the rest of its frame
                self._tokens[client] = message.token
            restore = self._find_restore(message)
            if restore is None or (restore.tables and self._tokens.get(client) == restore.token):
                accepted.append(raw)
            elif "id" in message._fields:
                refusals.append(Send(client, self._refuse(message, restore)))
        return accepted, refusals

    def _grant_access(self, source: Source, message: RestoreAccess, now: Instant) -> list[Effect]:
        self._tokens[source] = message.token
        return []

    def _find_restore(self, message: Any) -> Restore | None:
        """Return the restore that stands in a message's way."""
        whole = _CLUSTER if self._is_loading() else self._restores.of_cluster
        if type(message) is BeginSnapshot:
            return whole
        if type(message) is AdminRequest:
            command = parse_if_valid(message.action, message.fields)
            if command is None or isinstance(command, RestoreCommand | FinalizeUpgrade):
                return None
            name = command.name if isinstance(command, TableCommand) else ""
            return whole or self._restores.find(name)
        if (permission := SPECS[message.kind].permission) is None:
            return None
        scope = Scope.ITEM if permission.scope is Scope.QUEUE else permission.scope
        for id in find_targets(scope, message):
            table = self._tables.get(id)
            if restore := whole or self._restores.find(table.name if table else ""):
                return restore
        return None

    def _refuse(self, message: Any, restore: Restore) -> Any:
        subject = f"table {restore.tables[0]}" if restore.tables else "the cluster"
        reason = f"{subject} is being restored; retry later, or see `dynamo status` to end that"
        if type(message) is AdminRequest:
            return AdminResponse(ADMIN_RESPONSE, message.id, "busy", self._epoch(), reason)
        if SPECS[message.kind].epoch_check:  # the client then asks a coordinator
            return ReplicaRefused(REPLICA_REFUSED, message.id, reason)
        return failed(message.id, Failure(Code.NOT_SERVING, reason, retry_after_ms=RETRY_MS))
