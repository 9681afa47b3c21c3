"""Refuses the requests that would damage a transactional table.

    replace a catalog entry ─────────▶ the proposer asks `check_entry`
    drop tx.NAME; write it directly ─▶ read NAME's entry ─▶ creating or active: refuse
    move tx.NAME out of a region ────▶ read NAME's entry ─▶ that replica is protected: refuse

Invariant: every release marks a table as `deleting` in the catalog before it drops its internal
tables. The entry therefore tells such a drop from a mistaken one, whoever sends it.

See design/transactions.md#protecting-tables.
"""

from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeAlias

from msgspec import DecodeError, Struct, msgpack

from dynamo.component import Component, Decision, Handler
from dynamo.config import TableConfig, parse_regions
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.kernel.transaction_port import TransactionPort
from dynamo.limits import ConfigError
from dynamo.messages.admin.codec import build_request, parse_if_valid
from dynamo.messages.admin.commands import AlterTable, DropTable
from dynamo.messages.events import Send, Source
from dynamo.messages.kv import failed
from dynamo.messages.membership import ADMIN_RESPONSE, AdminRequest, AdminResponse
from dynamo.messages.query import QUERY_KEYS, QueryKeys, QueryResponse
from dynamo.messages.strong import (
    STRONG_GET,
    StrongExpire,
    StrongGet,
    StrongIncrement,
    StrongPop,
    StrongPut,
    StrongResponse,
    StrongTouch,
)
from dynamo.model import system_tables
from dynamo.model.keys import parse_item_key
from dynamo.model.ranges import RangeScan, build_scan_range
from dynamo.model.restores import Restores
from dynamo.model.schema import Options
from dynamo.model.system_tables import CATALOG, COMMITS, INDEX_PREFIX, ITEMS_PREFIX, SHARED
from dynamo.model.transactional_regions import find_targets, holds_items
from dynamo.model.types import Instant, ItemKey, NodeId, TableId
from dynamo.strong.register import ANY_VERSION

CHECKS_MAX: Final = 64
"""Requests that wait for the catalog. The sender of a further one is told to retry."""
READ_MS: Final = 2000.0
"""The time for one read of the catalog, after which the sender is told to retry."""
PAGE_ITEMS: Final = 256
_FIXED_SETTINGS: Final = ("ttl", "sloppy", "value_bytes_max", "siblings_max")

Write: TypeAlias = StrongPut | StrongIncrement | StrongPop | StrongExpire | StrongTouch
_Request: TypeAlias = AdminRequest | Write
_Reads = Generator[QueryKeys | StrongGet, Any, tuple[str, bytes | None]]
"""Yields reads of the catalog, and returns a transactional table's name and entry."""
_Judge = Callable[[str, bytes | None], str]
"""Takes those, and returns why the request is refused, or ""."""


class _Entry(Struct):
    state: str


class _Envelope(Struct, array_like=True):
    """The leading fields of `dynamo.transactions.storage.envelope.Envelope`."""

    nonce: bytes
    generation: int


_decode_envelope: Final = msgpack.Decoder(_Envelope).decode


class _Check(NamedTuple):
    source: Source
    request: _Request
    reads: _Reads
    judge: _Judge
    until_ms: float = 0.0


class TableProtection(Component):
    def __init__(
        self,
        state: CoordinatorState,
        port: TransactionPort,
        restores: Restores,
        *,
        propose: Handler,
        write: Handler,
    ) -> None:
        """`propose` handles the commands that pass, and `write` the writes."""
        self._state, self._port, self._restores = state, port, restores
        self._propose, self._write = propose, write
        self._checks: dict[int, _Check] = {}
        self._unsent: list[Decision] = []
        """Sent by `advance`: local responses come at once, and a scan would nest them deeply."""

    def handlers(self) -> dict[type[Any], Handler]:
        return {QueryResponse: self._on_response, StrongResponse: self._on_response}

    def check_entry(
        self, key: ItemKey, before: bytes | None, after: bytes | None
    ) -> Failure | None:
        """Return why a value in the catalog must not replace another, or None."""
        if (rules := self._port.rules) is None:
            return None
        name = _parse_name(key)
        suffix = system_tables.shorten_name(name)
        own = map(self._state.config.table, (ITEMS_PREFIX + suffix, INDEX_PREFIX + suffix))
        regions = dict(find_targets(filter(None, own)).get(suffix, ()))
        restore = self._restores.find(ITEMS_PREFIX + suffix)
        is_restoring = restore is not None and bool(restore.created)
        try:
            rules.check_entry(name, before, after, regions=regions, is_restoring=is_restoring)
        except InvalidRequest as error:
            return Failure(Code.INVALID_REQUEST, str(error))
        return None

    def is_direct_write(self, request: Write) -> bool:
        """Return whether a write names an internal table, but is unlike those of an engine."""
        table = self._state.tables.get(request.table)
        if table is None or not system_tables.is_transactional(table.name):
            return False
        if not isinstance(request, StrongPut) or request.ttl_ms > 0:
            return True
        if request.payload is not None and (table.name == COMMITS or holds_items(table)):
            return not _is_envelope(request.payload)
        return request.expected == ANY_VERSION and table.name != CATALOG  # see `check_entry`

    def admit_write(self, source: Source, request: Write, now: Instant) -> Sequence[Decision]:
        """Refuse a direct write, unless the table only has the name of an internal one."""
        name, catalog = self._state.tables[request.table].name, self._state.config.table(CATALOG)
        if catalog is None or not catalog.is_strong:
            return self._write(source, request, now)
        refusal = system_tables.describe_direct_write(name)
        if name in SHARED:
            return self._refuse(source, request, refusal)
        reads = self._read_entry(catalog.id, name)
        return self._begin(
            _Check(source, request, reads, lambda _, entry: refusal if _is_in_use(entry) else ""),
            now,
        )

    def admit(self, source: Source, request: AdminRequest, now: Instant) -> Sequence[Decision]:
        """Pass an admin command on, refuse it, or first read the catalog."""
        command = parse_if_valid(request.action, request.fields)
        if not (
            isinstance(command, AlterTable | DropTable) and system_tables.is_internal(command.name)
        ):
            return self._propose(source, request, now)
        name, tables = command.name, {table.name: table for table in self._state.tables.values()}
        table, catalog = tables.get(name), tables.get(CATALOG)
        if table is None or catalog is None or not catalog.is_strong:
            return self._propose(source, request, now)
        reads = self._read_entry(catalog.id, name)
        if isinstance(command, AlterTable):
            if harm := _find_harm(table, command.options):
                return self._refuse(source, request, f"{_describe(name)}; {harm}")
            if left := self._list_left_regions(table, command.options):
                judge = partial(self._judge_departure, left)
                return self._begin(_Check(source, request, reads, judge), now)
            return self._propose(source, request, now)
        if name in SHARED:
            if not any(each.startswith(ITEMS_PREFIX) for each in tables):
                return self._propose(source, request, now)
            remedy = "it can be dropped only after all transactional and DynamoDB tables"
            return self._refuse(source, request, f"{_describe(name)}; {remedy}")
        if not command.id:  # the verdict is for this table
            request = build_request(DropTable(name, table.id), request.epoch, request.id)
        return self._begin(_Check(source, request, reads, partial(_judge_drop, name)), now)

    def advance(self, up: set[NodeId], now_ms: float) -> list[Decision]:
        decisions, self._unsent = self._unsent, []
        for id in [id for id, check in self._checks.items() if check.until_ms <= now_ms]:
            decisions += self._give_up(id)
        return decisions

    def deadline(self) -> float | None:
        if self._unsent:
            return 0.0
        return min((check.until_ms for check in self._checks.values()), default=None)

    def fail_in_flight(self, now_ms: float) -> list[Decision]:
        return [decision for id in list(self._checks) for decision in self._give_up(id)]

    def _list_left_regions(self, table: TableConfig, options: Options) -> list[str]:
        """Return the regions out of which an alteration would move a transactional table."""
        if not (holds_items(table) and options.get("regions")):
            return []
        try:
            kept = dict(parse_regions("regions", options["regions"]))
        except ConfigError:  # the command's planner reports it
            return []
        target = find_targets(self._state.tables.values())[table.name.removeprefix(ITEMS_PREFIX)]
        return [region for region, _ in target if region not in kept]

    def _judge_departure(self, regions: list[str], name: str, entry: bytes | None) -> str:
        try:
            if self._port.rules is not None:
                self._port.rules.check_departure(name, entry, regions)
        except InvalidRequest as error:
            return str(error)
        return ""

    def _read_entry(self, catalog: TableId, internal: str) -> _Reads:
        state, suffix = self._state, internal.partition(".")[2]
        name = suffix
        scan: RangeScan | None = None
        if system_tables.is_shortened(suffix):
            scan = build_scan_range(catalog, state.ring.partitions)
        while scan is not None:
            page = yield QueryKeys(
                QUERY_KEYS, state.shared_ids.next(), 0, 0, *scan.span, PAGE_ITEMS
            )
            scan = scan.behind(page.upto)
            for key, _, _ in page.items:
                if system_tables.shorten_name(listed := _parse_name(key)) == suffix:
                    name, scan = listed, None
        key = f"{name}/".encode()
        entry = yield StrongGet(STRONG_GET, state.shared_ids.next(), 0, 0, catalog, key, b"")
        return name, entry.payload

    def _begin(self, check: _Check, now: Instant) -> Sequence[Decision]:
        if len(self._checks) >= CHECKS_MAX:
            return self._defer(check, f"too many requests are waiting for {CATALOG}")
        return self._continue(check, None, now)

    def _on_response(
        self, source: Source, response: QueryResponse | StrongResponse, now: Instant
    ) -> Sequence[Decision]:
        check = self._checks.pop(response.id, None) if source == self._state.me else None
        return [] if check is None else self._continue(check, response, now)

    def _continue(self, check: _Check, response: object, now: Instant) -> Sequence[Decision]:
        try:
            read = check.reads.send(response)
        except StopIteration as end:
            if refusal := check.judge(*end.value):
                return self._refuse(check.source, check.request, refusal)
            handle = self._propose if isinstance(check.request, AdminRequest) else self._write
            return handle(check.source, check.request, now)
        self._checks[read.id] = check._replace(until_ms=now.monotonic_ms + READ_MS)
        self._unsent.append(Send(self._state.me, read))
        return []

    def _give_up(self, id: int) -> list[Decision]:
        return self._defer(self._checks.pop(id), f"cannot read {CATALOG} to see who uses the table")

    def _defer(self, check: _Check, problem: str) -> list[Decision]:
        failure = Failure(Code.NOT_SERVING, f"{problem}; try again")
        return self._respond(check.source, check.request, "busy", failure)

    def _refuse(self, to: Source, request: _Request, reason: str) -> list[Decision]:
        return self._respond(to, request, "refused", Failure(Code.INVALID_REQUEST, reason))

    def _respond(
        self, to: Source, request: _Request, verdict: str, failure: Failure
    ) -> list[Decision]:
        if isinstance(request, AdminRequest):
            epoch, text = self._state.epoch, failure.message
            return [Send(to, AdminResponse(ADMIN_RESPONSE, request.id, verdict, epoch, text))]
        is_unknown = request.retried and verdict == "busy"
        return [Send(to, failed(request.id, failure._replace(unknown=is_unknown)))]


def _parse_name(key: ItemKey) -> str:
    """Return the table that a key of the catalog stands for, or "" if it is malformed."""
    _, _, name, sort_key = parse_item_key(key)
    return name[:-1].decode(errors="replace") if name.endswith(b"/") and not sort_key else ""


def _judge_drop(internal: str, name: str, entry: bytes | None) -> str:
    if not _is_in_use(entry):
        return ""
    return (
        f"{internal} belongs to the transactional table {name}; drop that with "
        f"`dynamo table drop {name}` or db.transactions.drop_table"
    )


def _is_envelope(payload: bytes) -> bool:
    try:
        _decode_envelope(payload)
    except (DecodeError, RecursionError):
        return False
    return True


def _describe(name: str) -> str:
    return f"{name} is an internal table of transactional tables"


def _is_in_use(entry: bytes | None) -> bool:
    """An entry that cannot be decoded protects nothing: no client could drop its table."""
    try:
        return msgpack.decode(entry or b"", type=_Entry).state in ("creating", "active")
    except (DecodeError, UnicodeDecodeError):
        return False


def _find_harm(table: TableConfig, options: Options) -> str:
    """Return why an alteration could lose or hide data, or ""."""
    for setting in _FIXED_SETTINGS:
        if options.get(setting) and options[setting] != getattr(table, setting):
            return f"{setting} must not be set on it"
    n, r, w = (options.get(letter, getattr(table, letter)) for letter in "nrw")
    changes_quorum = not table.is_strong and not options.keys().isdisjoint("nrw")
    if changes_quorum and type(n) is type(r) is type(w) is int and r + w <= n:
        return f"r + w must exceed n, but would be {r} + {w} with n={n}"
    return ""
