"""Writes a node's audit logs, serves them, and has peers witness their heads.

Invariant: peers learn a head only once it is durable. So if a peer remembers one that the log does
not contain, the log was rewritten, truncated or lost; the node then records a mismatch, which the
peers witness in turn.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec

from dynamo.component import Component, Handler, OnDurable
from dynamo.errors import Code, Failure
from dynamo.messages.events import Effect, Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.security import (
    AUDIT_HEADS,
    AUDIT_PAGE,
    POLICY_RESPONSE,
    AuditHeads,
    AuditPage,
    AuditRequest,
    DenialReport,
    HeadFields,
    PolicyResponse,
)
from dynamo.model.types import Instant, NodeId
from dynamo.ports import RecordStore
from dynamo.security.audit.chain import ACTIONS, DENIALS, LOGS, MISMATCH, AuditEntry, Head
from dynamo.security.audit.log import AuditLog, read_or_empty
from dynamo.security.peers import Peers

WINDOW_MS: Final = 10_000.0
DENIALS_PER_WINDOW: Final = 20
"""Distinct denials recorded per window; one more entry counts the rest. Raising it: a flood
displaces older denials sooner."""
PAGE_ENTRIES_MAX: Final = 500


class AuditService(Component):
    """One node's audit logs. It outlives the per-epoch kernels."""

    def __init__(self, peers: Peers, store: RecordStore, *, has_authorization: bool) -> None:
        self._peers, self._store, self._has_authorization = peers, store, has_authorization
        self.on_entry: Callable[[str, AuditEntry], None]
        """Called with each new entry; `deadline` may have changed."""
        self._logs = {name: AuditLog(name, store) for name in LOGS}
        self._durable = {name: log.head for name, log in self._logs.items()}
        self._greeted: set[NodeId] = set()
        self._witnesses: set[NodeId] = set()
        self._window_end_ms: float | None = None
        self._window_end_wall_ms = 0
        self._recorded: set[tuple[str, str, str]] = set()
        self._omitted = 0

    def record_action(
        self, user: str, address: str, action: str, result: str, detail: str, now: Instant
    ) -> None:
        """Append to the log of admin actions."""
        self._append(ACTIONS, now.wall_ms, user, address, action, result, detail)

    def record_denial(
        self, user: str, address: str, action: str, result: str, cause: str, now: Instant
    ) -> None:
        """Append to the log of denials, or only count a repeat or an excess."""
        self._open_window(now)
        if (user, action, cause) in self._recorded or len(self._recorded) >= DENIALS_PER_WINDOW:
            self._omitted += 1
        else:
            self._recorded.add((user, action, cause))
            self._append(DENIALS, now.wall_ms, user, address, action, result, cause)

    def handlers(self) -> dict[type[Any], Handler]:
        return {
            AuditRequest: self._read_page,
            AuditHeads: self._on_heads,
            DenialReport: self._on_report,
        }

    def advance(self, up: set[NodeId], now_ms: float) -> list[Effect]:
        """End the window of denials, and exchange heads on new links."""
        self._close_window(now_ms)
        effects: list[Effect] = []
        for node in self._peers.links:
            if node not in self._greeted:
                self._greeted.add(node)
                message = AuditHeads(AUDIT_HEADS, self._own_heads(), self._load_remembered(node))
                if message.own or message.remembered:
                    effects.append(Send(node, message))
        return effects

    def lost(self, node: NodeId, reason: str, now_ms: float) -> list[Effect]:
        self._greeted.discard(node)
        return []

    def deadline(self) -> float | None:
        return self._window_end_ms

    def _on_report(self, source: Source, report: DenialReport, now: Instant) -> list[Effect]:
        """The prefix keeps a reported denial from passing for one that the node saw."""
        if not self._has_authorization:  # Any client could send the report.
            reason = "this node records no denials: security.authorization is disabled"
            return [Send(source, failed(report.id, Failure(Code.INVALID_REQUEST, reason)))]
        self._open_window(now)
        for user, address, operation, cause in report.denials[:DENIALS_PER_WINDOW]:
            action = f"dynamodb {operation[:64]}"
            self.record_denial(user[:64], address[:64], action, "denied", cause[:1024], now)
        self._omitted += report.omitted + len(report.denials[DENIALS_PER_WINDOW:])
        return [Send(source, PolicyResponse(POLICY_RESPONSE, report.id, "done", "", {}))]

    def _open_window(self, now: Instant) -> None:
        self._close_window(now.monotonic_ms)
        if self._window_end_ms is None:
            self._window_end_ms = now.monotonic_ms + WINDOW_MS
            self._window_end_wall_ms = now.wall_ms + int(WINDOW_MS)

    def _close_window(self, now_ms: float) -> None:
        if self._window_end_ms is None or now_ms < self._window_end_ms:
            return
        omitted, self._omitted, self._window_end_ms = self._omitted, 0, None
        self._recorded.clear()
        if omitted:
            detail = f"{omitted} more in the last {WINDOW_MS / 1000:g} s"
            self._append(DENIALS, self._window_end_wall_ms, "", "", "summary", "denied", detail)

    def _append(self, name: str, time_ms: int, *fields: str) -> None:
        log = self._logs[name]
        entry = log.append(time_ms, *fields)
        log.save_head(OnDurable(partial(self._on_durable, name, log.head)))
        self.on_entry(name, entry)

    def _on_durable(self, name: str, head: Head, now_ms: float) -> list[Effect]:
        self._durable[name] = head
        message = AuditHeads(AUDIT_HEADS, self._own_heads(), ())
        return [Send(node, message) for node in sorted(self._greeted)]

    def _own_heads(self) -> tuple[HeadFields, ...]:
        return tuple((name, *head) for name, head in self._durable.items() if head.number)

    def _on_heads(self, source: NodeId, message: AuditHeads, now: Instant) -> list[Effect]:
        for name, number, hash in message.remembered[: len(LOGS)]:
            log = self._logs.get(name)
            if log is not None and not log.contains(Head(number, hash)):
                detail = (
                    f"{source} witnessed an entry {number} that the {name} log lacks; the log was "
                    "truncated or rewritten, or the disk was replaced"
                )
                self.record_action("", "", "verify", MISMATCH, detail, now)
        own = tuple(head for head in message.own[: len(LOGS)] if len(head[2]) <= 64)
        if own and own != self._load_remembered(source):
            self._store.put_meta(f"audit heads of {source}", msgspec.msgpack.encode(own))
        if message.remembered:
            self._witnesses.add(source)
        return []

    def _load_remembered(self, node: NodeId) -> tuple[HeadFields, ...]:
        data = read_or_empty(self._store, f"audit heads of {node}")
        return msgspec.msgpack.decode(data, type=tuple[HeadFields, ...]) if data else ()

    def _read_page(self, source: Source, request: AuditRequest, now: Instant) -> list[Effect]:
        log = self._logs.get(request.log)
        if log is None:
            reason = f"no audit log is called {request.log[:64]!r}; use {' or '.join(LOGS)}"
            return [Send(source, failed(request.id, Failure(Code.INVALID_REQUEST, reason)))]
        first = max(min(request.after, log.head.number) + 1, log.first)
        numbers = range(first, min(first + PAGE_ENTRIES_MAX, log.head.number + 1))
        entries, witnesses = tuple(map(log.read, numbers)), tuple(sorted(self._witnesses))
        return [
            Send(source, AuditPage(AUDIT_PAGE, request.id, first, entries, *log.head, witnesses))
        ]
