"""The content of a LoadResponse, limited to what its reader may see.

A table needs `read` on some part of it, a key `read` on that key and a reader in a region that
stores it, and other users' clients need `admin` on all tables.

See design/security.md#load-figures.
"""

from typing import Any, cast

import msgspec
import structlog
from msgspec.structs import replace

from dynamo.config import TableConfig
from dynamo.coordination.load_meter import SlowEntry
from dynamo.messages.diagnostics import ConfigureLog, LoadRequest
from dynamo.messages.events import Source
from dynamo.model.keys import escape_key
from dynamo.model.load import (
    QUERY,
    Caller,
    MemberLoad,
    SlowRequest,
    TableTraffic,
    sum_traffic,
)
from dynamo.model.system_tables import INDEX_PREFIX, ITEMS_PREFIX
from dynamo.model.types import TableId
from dynamo.security.guard import AuthSession
from dynamo.toolkit.process import real_time as time
from dynamo_node.observability import logs
from dynamo_node.observability.census import Census
from dynamo_node.runtime.node import Node

KEYS_SENT_MAX = 64

log = structlog.get_logger()


class _Reader:
    def __init__(self, node: Node, session: AuthSession, request: LoadRequest) -> None:
        state, self._user = node.kernel.state, session.user
        self._regions = {request.region} if request.region else {r.name for r in state.ring.regions}
        self._sees_callers = node.guard.may_see_callers(session)
        asked = [each for each in state.tables.values() if request.table_name in ("", each.name)]
        self._prefixes = {t.id: node.guard.find_shown_prefixes(session, t.name) for t in asked}
        principal = node.guard.find_principal(session) if node.guard.is_enforcing else None
        is_node = principal is not None and principal.is_node  # it checks that a change fits
        self.tables = {table.id: table for table in asked if is_node or self._prefixes[table.id]}

    def may_see_key(self, table: TableConfig, key: bytes) -> bool:
        is_resident = self._regions.issubset(name for name, _ in table.regions)
        return is_resident and escape_key(key).startswith(self._prefixes[table.id])

    def may_see_caller(self, caller: Caller) -> bool:
        return self._sees_callers or (bool(self._user) and caller.user == self._user)


class LoadSource:
    """Connects a node's `LoadMeter` to its clock, clients and log, and reports from it."""

    def __init__(self, node: Node, census: Census) -> None:
        self._node, self._census, self._meter = node, census, node.kernel.state.load
        self._started_ms = _read_clock_ms()
        self._meter.read_clock_ms = _read_clock_ms
        self._meter.find_caller = node.find_caller
        self._meter.on_slow = self._log_slow

    def describe(self, source: Source, request: LoadRequest) -> dict[str, Any]:
        """Return the fields of a `MemberLoad`."""
        if (session := self._node.find_session(source)) is None:
            return {}
        reader, now_ms = _Reader(self._node, session, request), _read_clock_ms()
        if request.recounts:
            self._census.start(reader.tables.values())
        seconds, rates, callers = self._meter.measure_rates(
            request.seconds, self._started_ms, now_ms
        )
        behind = self._node.kernel.components.catch_up.find_tables(now_ms)
        report = MemberLoad(
            seconds,
            is_counting=any(map(self._census.is_counting, reader.tables)),
            callers=[each for each in callers.items() if reader.may_see_caller(each[0])],
            catching_up=[table.name for id, table in reader.tables.items() if id in behind],
            slow=[
                self._describe_slow(entry, reader, now_ms)
                for entry in self._meter.slow
                if entry.table in reader.tables
            ],
        )
        for table in reader.tables.values():
            traffic, contents = self._find_traffic(table, rates), self._census.read(table.id)
            keys, largest, most_siblings = (
                [each for each in ranked if reader.may_see_key(table, each.key)]
                for ranked in (traffic.keys, contents.largest, contents.most_siblings)
            )
            report.traffic[table.name] = replace(traffic, keys=keys)
            report.traffic[table.name].keep_keys(KEYS_SENT_MAX)
            report.contents[table.name] = replace(
                contents, largest=largest, most_siblings=most_siblings
            )
        return self._encode(report)

    def configure_log(self, request: ConfigureLog) -> dict[str, Any]:
        """Apply the settings that the request has, and return all."""
        if request.level:
            logs.set_level(cast(logs.LogLevel, request.level))
        if request.slow_ms:
            self._meter.slow_ms = float(request.slow_ms)
        level, slow_ms = logs.read_settings()[1], self._meter.slow_ms
        log.warning("log settings changed", log_level=level, slow_ms=slow_ms)
        return self._encode(MemberLoad())

    def _encode(self, report: MemberLoad) -> dict[str, Any]:
        report = replace(report, log_level=logs.read_settings()[1], slow_ms=self._meter.slow_ms)
        fields: dict[str, Any] = msgspec.to_builtins(report, builtin_types=[bytes], str_keys=True)
        return fields

    def _find_traffic(self, table: TableConfig, rates: dict[int, TableTraffic]) -> TableTraffic:
        """A transactional table's queries include those of its indexes."""
        own = rates.get(table.id, TableTraffic())
        rows = self._node.table_by_name(INDEX_PREFIX + table.name.removeprefix(ITEMS_PREFIX))
        if not table.name.startswith(ITEMS_PREFIX) or rows is None or rows.id not in rates:
            return own
        index = rates[rows.id]
        queries = TableTraffic(
            {QUERY: index.counts.get(QUERY, 0.0)}, {QUERY: index.latency_ms.get(QUERY, {})}
        )
        return sum_traffic([own, queries])

    def _describe_slow(self, entry: SlowEntry, reader: _Reader, now_ms: float) -> SlowRequest:
        table = reader.tables[TableId(entry.table)]
        is_shown = entry.key is not None and reader.may_see_key(table, entry.key)
        return SlowRequest(
            self._node.wall_ms() - round(now_ms - entry.ended_ms),
            self._node.me,
            entry.operation,
            table.name,
            entry.key if is_shown else None,
            entry.sort_key if is_shown else b"",
            entry.items,
            round(entry.took_ms, 1),
            entry.wait.phase,
            entry.wait.nodes,
            entry.failed,
            *(entry.caller if reader.may_see_caller(entry.caller) else Caller()),
        )

    def _log_slow(self, entry: SlowEntry) -> None:
        """The line names no key, because a log's readers have no grants."""
        if logs.read_settings()[1] == "debug":
            table = self._node.core.config.table_by_id(TableId(entry.table))
            log.debug(
                "slow request",
                operation=entry.operation,
                table=table and table.name,
                took_ms=round(entry.took_ms, 1),
                phase=entry.wait.phase,
                waited_for=entry.wait.nodes,
                failed=entry.failed,
                **entry.caller._asdict(),
            )


def _read_clock_ms() -> float:
    return time.monotonic() * 1000
