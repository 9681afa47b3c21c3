"""Refuses the requests that would damage a transactional table.

    replace a catalog entry ─────────▶ the proposer asks `check_entry`
    drop tx.NAME; write it directly ─▶ read NAME's entry ─▶ creating or active: refuse
    move tx.NAME out of a region ────▶ read NAME's entry ─▶ that replica is protected: refuse

Invariant: every release marks a table as `deleting` in the catalog before it drops its internal
tables. The entry therefore tells such a drop from a mistaken one, whoever sends it.

See design/transactions.md#protecting-tables.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final, TypeAlias

from msgspec import DecodeError, Struct, msgpack

from dynamo.component import Decision, Handler
from dynamo.config import TableConfig, parse_regions
from dynamo.coordination.state import CoordinatorState
from dynamo.errors import Code, Failure, InvalidRequest
from dynamo.exchanges import Ask, Exchanges, Interrupted, Pause, Steps, Task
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
_Judge = Callable[[str, bytes | None], str]
"""Takes a transactional table's name and entry, and returns why the request is refused, or ""."""


class _Entry(Struct):
    state: str


class _Envelope(Struct, array_like=True):
    """The leading fields of `dynamo.transactions.storage.envelope.Envelope`."""

    nonce: bytes
    generation: int


_decode_envelope: Final = msgpack.Decoder(_Envelope).decode


class TableProtection(Exchanges):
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
        super().__init__()
        self._state, self._port, self._restores = state, port, restores
        self._propose, self._write = propose, write
        self._now = Instant(0.0, 0)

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
        if name in SHARED:
            return self._refuse(source, request, system_tables.describe_direct_write(name))
        check = self._check(source, request, catalog.id, name, partial(_judge_write, name))
        return self.start(check, now.monotonic_ms)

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
        if isinstance(command, AlterTable):
            if harm := _find_harm(table, command.options):
                return self._refuse(source, request, f"{_describe(name)}; {harm}")
            if left := self._list_left_regions(table, command.options):
                judge = partial(self._judge_departure, left)
                return self.start(
                    self._check(source, request, catalog.id, name, judge), now.monotonic_ms
                )
            return self._propose(source, request, now)
        if name in SHARED:
            if not any(each.startswith(ITEMS_PREFIX) for each in tables):
                return self._propose(source, request, now)
            remedy = "it can be dropped only after all transactional and DynamoDB tables"
            return self._refuse(source, request, f"{_describe(name)}; {remedy}")
        if not command.id:  # the verdict is for this table
            request = build_request(DropTable(name, table.id), request.epoch, request.id)
        check = self._check(source, request, catalog.id, name, partial(_judge_drop, name))
        return self.start(check, now.monotonic_ms)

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

    def _check(
        self, source: Source, request: _Request, catalog: TableId, internal: str, judge: _Judge
    ) -> Task:
        if len(self.tasks) >= CHECKS_MAX:
            yield from self._defer(source, request, f"too many requests are waiting for {CATALOG}")
            return
        try:
            refusal = judge(*(yield from self._read_entry(catalog, internal)))
        except Interrupted:
            yield from self._defer(
                source, request, f"cannot read {CATALOG} to see who uses the table"
            )
            return
        handle = self._propose if isinstance(request, AdminRequest) else self._write
        yield from (
            self._refuse(source, request, refusal)
            if refusal
            else handle(source, request, self._now)
        )

    def _read_entry(self, catalog: TableId, internal: str) -> Steps[tuple[str, bytes | None]]:
        state, suffix = self._state, internal.partition(".")[2]
        name = suffix
        scan: RangeScan | None = None
        if system_tables.is_shortened(suffix):
            scan = build_scan_range(catalog, state.ring.partitions)
        while scan is not None:
            query = QueryKeys(QUERY_KEYS, state.shared_ids.next(), 0, 0, *scan.span, PAGE_ITEMS)
            page = yield from self._read(query, QueryResponse)
            scan = scan.behind(page.upto)
            for key, _, _ in page.items:
                if system_tables.shorten_name(listed := _parse_name(key)) == suffix:
                    name, scan = listed, None
        get = StrongGet(
            STRONG_GET, state.shared_ids.next(), 0, 0, catalog, f"{name}/".encode(), b""
        )
        return name, (yield from self._read(get, StrongResponse)).payload

    def _read[Response](
        self, request: QueryKeys | StrongGet, kind: type[Response]
    ) -> Steps[Response]:
        yield Pause(0.0)  # Local responses come at once, and a scan would nest them deeply.
        yield (ask := Ask([Send(self._state.me, request)], READ_MS))
        if ask.pending or not isinstance(response := ask.replies[0].message, kind):
            raise Interrupted
        return response

    def _on_response(
        self, source: NodeId, response: QueryResponse | StrongResponse, now: Instant
    ) -> list[Decision]:
        self._now = now
        return self.on_response(source, response, now)

    def _defer(self, to: Source, request: _Request, problem: str) -> list[Decision]:
        return self._respond(
            to, request, "busy", Failure(Code.NOT_SERVING, f"{problem}; try again")
        )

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


def _judge_write(internal: str, name: str, entry: bytes | None) -> str:
    return system_tables.describe_direct_write(internal) if _is_in_use(entry) else ""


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
    except DecodeError, RecursionError:
        return False
    return True


def _describe(name: str) -> str:
    return f"{name} is an internal table of transactional tables"


def _is_in_use(entry: bytes | None) -> bool:
    """An entry that cannot be decoded protects nothing: no client could drop its table."""
    try:
        return msgpack.decode(entry or b"", type=_Entry).state in ("creating", "active")
    except DecodeError, UnicodeDecodeError:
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
