"""Pages of queries, scans and index queries. Each item is read linearizably by itself."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from itertools import batched
from operator import itemgetter
from typing import Any, NamedTuple

from msgspec.structs import replace

from dynamo.errors import InvalidRequest
from dynamo.toolkit.process import offload
from dynamo.transactions.engine.background import run_all
from dynamo.transactions.engine.bookmarks import INVALID_CURSOR, Bookmark, parse_bookmark
from dynamo.transactions.engine.catalog import ItemLocation, OpenTable
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.schema import Field
from dynamo.transactions.storage import index_rows, layout
from dynamo.transactions.storage.envelope import (
    Envelope,
    are_small,
    count_for_page,
    decode_envelope,
    decode_images,
    load_image,
)
from dynamo.transactions.storage.index_rows import IndexFields, Pointer, decode_pointer
from dynamo.transactions.storage.port import Page, Segment, Slot, SortRange, Stored
from dynamo.transactions.values import Record
from dynamo.util.tuples import new_tuple

INDEX_PAGE_ROWS = 64
"""Raising it saves round trips; lowering it holds fewer large items at once."""
SMALL_PAGE_ROWS, SMALL_ITEM_BYTES = 127, 4 << 10
"""An index query's page after one whose items had at most this size. With the row that shows
whether more follow, it is as much as a node returns at once."""
GROUP_PAGE_ROWS = 1024
"""Rows per request for a group of cut keys, whose items are not read. Nodes may return fewer."""


_Nominee = tuple[bytes, Slot]
"""An index sort key, and an item that may have it."""

_Rank = tuple[bytes, bytes]
"""What orders an index: a sort key, and the hash of the item."""

_Rows = list[tuple[Slot, Stored]]

_Passed = tuple[bytes | None, bytes | None]
"""For a cut group's unmarked rows and its others: the row up to which all are tombstones."""


class RecordPage(NamedTuple):
    """The next records, perhaps none, and the reader of the following page unless this is last."""

    records: list[Record]
    following: ReadPage | None
    order: int = 0
    """For a scan, the id of the table whose hashes order it. A query's order never changes."""
    fields: tuple[Field, ...] = ()
    """On the first page from an index: the parts of a value that give its position there."""
    end: Record | None = None
    """Where a caller resumes if the page has no records and is not the last: behind a deleted or
    expired item, or at a bookmark."""

    def check_order(self, order: int) -> None:
        """Raise InvalidRequest unless the page continues a scan in `order`; 0 is unknown."""
        if order not in (0, self.order):
            raise InvalidRequest(
                "the table was restored, re-created or upgraded since this scan began, "
                "and its items have another order; start the scan again"
            )


ReadPage = Callable[[int, float], Awaitable[RecordPage]]
"""(limit, deadline) -> a page. It may be called again after an error."""


class PageTooLarge(Exception):
    """A page has too many compressed items. It is never raised for a limit of 1."""

    def __init__(self, fitting: int) -> None:
        self.fitting = fitting


def list_envelopes(table: OpenTable, page: Page) -> list[tuple[ItemLocation, Envelope]]:
    envelopes = [(slot, decode_envelope(stored.payload or b"")) for slot, stored in page.entries]
    return [
        (ItemLocation(table, each.long_key or slot.key, slot), each) for slot, each in envelopes
    ]


class ItemRange(NamedTuple):
    """The unread part of a query or scan."""

    engine: Engine
    table: OpenTable
    selection: SortRange | Segment
    cursor: bytes | None = None

    async def read(self, limit: int, deadline_ms: float) -> RecordPage:
        engine, table, selection, cursor = self
        page = await engine.store.read_page(table.items, selection, cursor, limit, deadline_ms)
        found = [(slot, decode_envelope(stored.payload or b"")) for slot, stored in page.entries]
        built = await _build_records(engine, table, found, deadline_ms, may_shrink=limit > 1)
        records = [each for _, each in built]
        following = self._replace(cursor=page.cursor).read if page.cursor else None
        order, end = table.items if isinstance(selection, Segment) else 0, None
        if following and not records:
            if isinstance(selection, SortRange):
                end = Record(selection.key, page.upto)
            else:
                end = Bookmark(page.cursor).to_record()
        return RecordPage(records, following, order, end=end)


class IndexRange(NamedTuple):
    """The unread part of an index query. `selection` is in terms of the index's keys.

    Rows only nominate items. An item is returned at the position that its value gives it, if that
    lies in the stretch of the index that the page's rows cover.
    """

    engine: Engine
    table: OpenTable
    fields: IndexFields
    selection: SortRange
    after: tuple[bytes, Slot] | None
    """The index sort key and the item behind which the query starts."""
    edge: bytes | None = None
    """The position up to which earlier pages have covered the index."""
    passed: bytes | None = None
    """The row up to which only tombstones lie behind `edge`. Its position may have more rows."""

    def resume(self, bookmark: Bookmark) -> ReadPage:
        """Return the reader that continues this query at a bookmark."""
        after = bookmark.after and (bookmark.after_sort, Slot(self.table.items, *bookmark.after))
        rest = self._replace(after=after, edge=bookmark.edge)
        if bookmark.is_in_group:
            return partial(rest._read_group, bookmark.passed)
        return rest._replace(passed=bookmark.passed[0]).read

    def build_bookmark(self) -> Bookmark:
        sort, keys = (self.after[0], self.after[1][1:]) if self.after else (b"", None)
        return Bookmark(after=keys, after_sort=sort, edge=self.edge, passed=(self.passed, None))

    def build_group_bookmark(self, passed: _Passed) -> Bookmark:
        return replace(self.build_bookmark(), passed=passed, is_in_group=True)

    async def read(self, limit: int, deadline_ms: float) -> RecordPage:
        rows = self._select_rows()
        limit = min(limit, SMALL_PAGE_ROWS if self.table.has_small_items else INDEX_PAGE_ROWS)
        page = await self.engine.store.read_page(
            self.table.rows, rows, None, limit + 1, deadline_ms
        )
        entries, edge = page.entries, None
        if page.cursor and not entries:
            return _build_page([], self._replace(passed=page.upto))
        if page.cursor:  # the last position may have more rows
            first, edge = (index_rows.parse_position(entries[at][0]) for at in (0, -1))
            if first != edge:
                entries, last = entries.copy(), edge
                while (edge := index_rows.parse_position(entries[-1][0])) == last:
                    entries.pop()
            elif index_rows.is_cut(entries[0][0]):
                return await self._replace(edge=edge)._read_group((None, None), limit, deadline_ms)
        slots = [_find_item(self.table, _parse_pointer(stored)) for _, stored in entries]
        hashes = {slots[at]: index_rows.parse_hash(row) for at, (row, _) in enumerate(entries)}
        items = await self.read_items(slots, deadline_ms, hashes, may_shrink=limit > 1)
        found = self._keep_covered(items, edge)
        found.sort(key=itemgetter(0, 1), reverse=self.selection.reverse)
        rest = self._replace(edge=edge, passed=None) if edge else None
        return _build_page([each.record for each in found], rest)

    async def _read_group(self, passed: _Passed, limit: int, deadline_ms: float) -> RecordPage:
        """Read the first page of the cut group at `edge`."""
        if self.edge is None:
            raise InvalidRequest(INVALID_CURSOR)
        key = self.fields.build_row_key(self.selection.key)
        rows = SortRange(key, self.edge, index_rows.find_marked_start(self.edge)).behind(passed[0])
        store, table = self.engine.store, self.table.rows
        page = await store.read_page(table, rows, None, GROUP_PAGE_ROWS, deadline_ms)
        if page.cursor and not page.entries:
            passed = page.upto, passed[1]
            end = self.build_group_bookmark(passed).to_record()
            return RecordPage([], partial(self._read_group, passed), end=end)
        group = await self._sort_group(self.edge, rows, page, deadline_ms)
        return await group._replace(passed=passed).read(limit, deadline_ms)

    async def read_items(
        self,
        slots: Iterable[Slot],
        deadline_ms: float,
        hashes: dict[Slot, bytes] | None = None,
        *,
        may_shrink: bool,
    ) -> list[_Indexed]:
        """Return those of the items that are in the queried partition of the index.

        `hashes` has each `hash_item` that is at hand.
        """
        find_key, partition, known = self.fields.find_key, self.selection.key, hashes or {}
        records = await _read_records(
            self.engine, self.table, slots, deadline_ms, may_shrink=may_shrink
        )
        return [
            new_tuple(
                _Indexed, (key.sort, known.get(slot) or index_rows.hash_item(slot), slot, record)
            )
            for slot, record in records
            if (key := find_key(record.key, record.value)) and key.partition == partition
        ]

    def _keep_covered(self, items: list[_Indexed], edge: bytes | None) -> list[_Indexed]:
        """Return the selected items that lie behind the previous page, and not behind `edge`."""
        low, high = (edge, self.edge) if self.selection.reverse else (self.edge, edge)
        if not (low or high or self.after or self.selection.start) and self.selection.stop is None:
            return items
        after, covered = self.after and _rank(self.after), []
        for each in items:
            rank = each[:2]
            if low or high:
                position = index_rows.find_position(*rank)
                if position == self.edge or (low and position < low) or (high and position > high):
                    continue
            if self._selects(rank, after):
                covered.append(each)
        return covered

    def _selects(self, rank: _Rank, after: _Rank | None) -> bool:
        _, start, stop, reverse = self.selection
        if after is not None and (rank >= after if reverse else rank <= after):
            return False
        return start <= rank[0] and (stop is None or rank[0] < stop)

    async def _sort_group(
        self, group: bytes, rows: SortRange, page: Page, deadline_ms: float
    ) -> _SortedGroup:
        """Order a cut group's unmarked `rows`, of which `page` has the first.

        Only those of release 0.2.0 need their items.
        """
        head = index_rows.parse_group(group)
        found: set[tuple[bytes, Slot]] = set()
        while True:
            unknown = []
            for pointer in (_parse_pointer(stored) for _, stored in page.entries):
                if pointer.tail is None:
                    unknown.append(_find_item(self.table, pointer))
                else:
                    found.add((head + pointer.tail, _find_item(self.table, pointer)))
            for chunk in batched(unknown, INDEX_PAGE_ROWS, strict=False):
                items = await self.read_items(chunk, deadline_ms, may_shrink=False)
                found.update((each.sort, each.slot) for each in items if each.sort.startswith(head))
            if page.cursor is None:
                break
            page = await self.engine.store.read_page(
                self.table.rows, rows, page.cursor, GROUP_PAGE_ROWS, deadline_ms
            )
        tails = self._select_tails(rows.key, group)
        return _SortedGroup(self, head, self.sort_nominees(found), tails)

    def sort_nominees(self, nominees: Iterable[_Nominee]) -> list[_Nominee]:
        """Return the selected ones, each once, in the query's order."""
        after = self.after and _rank(self.after)
        selected = {each for each in nominees if self._selects(_rank(each), after)}
        return sorted(selected, key=_rank, reverse=self.selection.reverse)

    def _select_tails(self, key: bytes, group: bytes) -> SortRange:
        (_, start, stop, reverse), head = self.selection, index_rows.parse_group(group)
        first = index_rows.build_tail(start[len(head) :]) if start.startswith(head) else b""
        end = None
        if stop is not None and stop.startswith(head):
            end = index_rows.build_tail(stop[len(head) :])
        tails = SortRange(index_rows.build_tail_key(key, group), first, end, reverse)
        if self.after is not None and self.after[0].startswith(head):
            return _skip_tails(tails, head, self.after)
        return tails

    def _select_rows(self) -> SortRange:
        partition, start, stop, reverse = self.selection
        starts, stops = [index_rows.build_group(start)], []
        if stop is not None:
            group = index_rows.build_group(stop)
            stops.append(group if len(stop) < index_rows.GROUP_BYTES else _find_end(group))
        position = self.after and index_rows.find_position(*_rank(self.after))
        if reverse:
            stops += [_find_end(position)] if position else []
            stops += [self.edge] if self.edge else []
        else:
            starts += [position] if position else []
            starts += [_find_end(self.edge)] if self.edge else []
        key = self.fields.build_row_key(partition)
        return SortRange(key, max(starts), min(stops, default=None), reverse).behind(self.passed)


class _Indexed(NamedTuple):
    sort: bytes
    item_hash: bytes
    slot: Slot
    record: Record


class _SortedGroup(NamedTuple):
    """The unread part of a group of cut keys, and the query behind it."""

    rest: IndexRange
    head: bytes
    """What the group's keys start with."""
    unmarked: list[_Nominee]
    """In the query's order."""
    tails: SortRange
    at: int = 0
    passed: _Passed = (None, None)

    def build_bookmark(self) -> Bookmark:
        return self.rest.build_group_bookmark(self.passed)

    async def read(self, limit: int, deadline_ms: float) -> RecordPage:
        rest, limit = self.rest, min(limit, INDEX_PAGE_ROWS)
        entries, cursor, upto = await rest.engine.store.read_page(
            rest.table.rows, self.tails.behind(self.passed[1]), None, limit, deadline_ms
        )
        if cursor and not entries:
            return _build_page([], self._replace(passed=(self.passed[0], upto)))
        pointers = [_parse_pointer(stored) for _, stored in entries]
        marked = [
            (self.head + (each.tail or b""), _find_item(rest.table, each)) for each in pointers
        ]
        unmarked = self.unmarked[self.at : self.at + limit + 1]
        merged = rest.sort_nominees([*marked, *unmarked])
        # An unread tail row may belong right behind the last one that was read.
        nominees = merged[: min(limit, merged.index(marked[-1]) + 1) if cursor else limit]
        slots = [slot for _, slot in nominees]
        items = await rest.read_items(slots, deadline_ms, may_shrink=limit > 1)
        records = {(each.sort, each.slot): each.record for each in items}
        following: IndexRange | _SortedGroup = rest
        if cursor or len(nominees) < len(merged):
            following = self._replace(
                rest=rest._replace(after=nominees[-1]),
                tails=_skip_tails(self.tails, self.head, nominees[-1]),
                at=self.at + len({*nominees} & {*unmarked}),
            )
        return _build_page([records[each] for each in nominees if each in records], following)


def _build_page(
    records: list[Record], rest: IndexRange | _SortedGroup | IndexScan | None, order: int = 0
) -> RecordPage:
    if rest is None:
        return RecordPage(records, None, order)
    end = None if records else rest.build_bookmark().to_record()
    return RecordPage(records, rest.read, order, end=end)


def _rank(nominee: _Nominee) -> _Rank:
    return nominee[0], index_rows.hash_item(nominee[1])


def _skip_tails(tails: SortRange, head: bytes, last: _Nominee) -> SortRange:
    """Return the part of a range of tail rows that follows an item."""
    position = index_rows.build_tail(last[0][len(head) :]) + index_rows.hash_item(last[1])
    if tails.reverse:
        return tails._replace(stop=min(position, tails.stop or position))
    return tails._replace(start=max(_find_end(position), tails.start))


class IndexScan(NamedTuple):
    """The unread part of an index's rows. An item is returned at the row that fits its value."""

    engine: Engine
    table: OpenTable
    fields: IndexFields
    segment: Segment
    cursor: bytes | None = None
    """The store's cursor, up to which only tombstones lie behind `segment.after`."""
    passed: _Passed = (None, None)

    def build_bookmark(self) -> Bookmark:
        return Bookmark(self.cursor, self.segment.after, passed=self.passed)

    async def read(self, limit: int, deadline_ms: float) -> RecordPage:
        engine, table, fields = self[:3]
        entries, rest = await self._read_rows(min(limit, INDEX_PAGE_ROWS), deadline_ms)
        slots = [_find_item(table, _parse_pointer(stored)) for _, stored in entries]
        found = await _read_records(engine, table, slots, deadline_ms, may_shrink=limit > 1)
        records = {
            _place_last_row(table, fields, slot, record.key, record.value): record
            for slot, record in found
        }
        rows = dict.fromkeys(row for row, _ in entries)
        return _build_page([records[row] for row in rows if row in records], rest, table.rows)

    def _behind(self, row: Slot) -> IndexScan:
        return IndexScan(self.engine, self.table, self.fields, self.segment._replace(after=row[1:]))

    async def _read_rows(self, limit: int, deadline_ms: float) -> tuple[_Rows, IndexScan | None]:
        """Return rows by their `find_last_row`, and the rest of the scan unless it has ended.

        A cut group has two runs of rows, so one that is not wholly in a page is merged from both.
        """
        scan, table = self, self.table.rows
        after = self.segment.after and Slot(table, *self.segment.after)
        if after and self.cursor is None and index_rows.is_cut(after):
            entries, scan = await self._merge_group(after, limit, deadline_ms)
            if entries or any(scan.passed):
                return entries, scan
        entries, cursor, _ = await self.engine.store.read_page(
            table, scan.segment, scan.cursor, limit, deadline_ms
        )
        entries = _order_for_scan(entries)
        if cursor is None:
            return entries, None
        if not entries:
            return entries, scan._replace(cursor=cursor)
        if not index_rows.is_cut(entries[-1][0]):
            return entries, self._behind(entries[-1][0])
        first = index_rows.find_group_edge(entries[-1][0], b"\x00")
        before = [each for each in entries if each[0].key != first.key or each[0] < first]
        rest = self._behind(first)
        return (before, rest) if before else await rest._merge_group(first, limit, deadline_ms)

    async def _merge_group(
        self, after: Slot, limit: int, deadline_ms: float
    ) -> tuple[_Rows, IndexScan]:
        """Return a cut group's next rows, and the rest of the scan."""
        group = index_rows.parse_position(after)
        marked, rest = index_rows.find_marked_start(group), after.sort_key[len(group) :]
        runs = (
            SortRange(after.key, after.sort_key, marked).behind(self.passed[0]),
            SortRange(after.key, marked + rest, _find_end(group)).behind(self.passed[1]),
        )
        read_page = self.engine.store.read_page
        pages = await run_all(read_page(after.table, run, None, limit, deadline_ms) for run in runs)
        ahead = [page.upto if page.cursor and not page.entries else None for page in pages]
        if any(ahead):  # the next row of that run may come before those of the other
            passed = ahead[0] or self.passed[0], ahead[1] or self.passed[1]
            return [], self._replace(passed=passed)
        entries = _order_for_scan([entry for page in pages for entry in page.entries])
        ends = [index_rows.find_last_row(page.entries[-1][0]) for page in pages if page.cursor]
        ends += [row for row, _ in entries[limit - 1 : limit]]
        last = min(ends, default=index_rows.find_group_edge(after, b"\xff"))
        return [each for each in entries if each[0] <= last], self._behind(last)


def _order_for_scan(entries: _Rows) -> _Rows:
    """Put rows in their places. The order of their keys, which is that of hashes, stays."""
    keys = {key: at for at, key in enumerate(dict.fromkeys(row.key for row, _ in entries))}
    placed = [(index_rows.find_last_row(row), stored) for row, stored in entries]
    return sorted(placed, key=lambda each: (keys[each[0].key], each[0].sort_key))


async def scan_index(
    engine: Engine,
    table: OpenTable,
    fields: IndexFields,
    segment: Segment,
    after: Record | None,
    deadline_ms: float,
) -> ReadPage:
    """Start a scan of the items in an index. `after` is the item that `segment.after` names."""
    segment = segment._replace(prefix=fields.prefix)
    if (bookmark := parse_bookmark(after)) is not None:
        segment = segment._replace(after=bookmark.after)
        return IndexScan(engine, table, fields, segment, bookmark.cursor, bookmark.passed).read
    if after is not None:
        item, value = table.locate(after.key, after.sort_key), after.value
        if fields.find_key(after.key, value) is None:
            value = await load_image(await engine.items.get(item, deadline_ms))
        if (row := _place_last_row(table, fields, item.slot, after.key, value)) is None:
            raise InvalidRequest(
                "after is not in the index; pass the Record that the scan returned"
            )
        segment = segment._replace(after=row[1:])
    return IndexScan(engine, table, fields, segment).read


def _place_last_row(
    table: OpenTable, fields: IndexFields, slot: Slot, key: bytes, value: Any
) -> Slot | None:
    if (found := fields.find_key(key, value)) is None:
        return None
    return index_rows.find_last_row(
        fields.place_row(table.rows, found, slot, bytes(index_rows.ROW_ID_BYTES))
    )


def _parse_pointer(stored: Stored) -> Pointer:
    return decode_pointer(stored.payload or b"")


def _find_item(table: OpenTable, pointer: Pointer) -> Slot:
    return new_tuple(Slot, (table.items, pointer.key, pointer.sort_key))


async def _read_records(
    engine: Engine,
    table: OpenTable,
    nominated: Iterable[Slot],
    deadline_ms: float,
    *,
    may_shrink: bool,
) -> list[tuple[Slot, Record]]:
    slots = [*dict.fromkeys(nominated)]
    contents = await engine.store.read_direct(slots, deadline_ms)
    if None in contents:
        rest = [at for at, stored in enumerate(contents) if stored is None]
        reads = [engine.store.read(slots[at], deadline_ms) for at in rest]
        for at, each in zip(rest, await run_all(reads), strict=True):
            contents[at] = each
    found = [
        (slots[at], decode_envelope(stored.payload))
        for at, stored in enumerate(contents)
        if stored is not None and stored.payload is not None
    ]
    if found:
        images = [envelope.image or b"" for _, envelope in found]
        table.has_small_items = are_small(images, SMALL_ITEM_BYTES)
    return await _build_records(engine, table, found, deadline_ms, may_shrink=may_shrink)


async def _build_records(
    engine: Engine,
    table: OpenTable,
    found: list[tuple[Slot, Envelope]],
    deadline_ms: float,
    *,
    may_shrink: bool,
) -> list[tuple[Slot, Record]]:
    """Raises PageTooLarge if the caller `may_shrink` its page."""
    if may_shrink and (fitting := count_for_page([each.image for _, each in found])) < len(found):
        raise PageTooLarge(fitting)
    generation = (await engine.catalog.open(table.ref, deadline_ms)).generation
    doubtful = [
        (ItemLocation(table, envelope.long_key or slot.key, slot), envelope)
        for slot, envelope in found
        if envelope.intent or envelope.generation < generation
    ]
    images: dict[Slot, bytes | None] = {}
    if doubtful:
        resolved = await run_all(engine.items.find_image(*each, deadline_ms) for each in doubtful)
        images = {item.slot: image for (item, _), image in zip(doubtful, resolved, strict=True)}
    return await offload.compute(_decode_records, found, images)


def _decode_records(
    found: list[tuple[Slot, Envelope]], images: dict[Slot, bytes | None]
) -> list[tuple[Slot, Record]]:
    """`images` take the place of those in their items' envelopes."""
    current = [envelope.image for _, envelope in found]
    if images:
        current = [images.get(slot, envelope.image) for slot, envelope in found]
    records = []
    for at, value in enumerate(decode_images(current)):
        if current[at] is not None:
            slot, envelope = found[at]
            fields = envelope.long_key or slot.key, slot.sort_key, value
            records.append((slot, new_tuple(Record, fields)))
    return records


def _find_end(position: bytes) -> bytes:
    end = layout.find_prefix_end(position)
    if end is None:  # a row's position contains a zero byte, so this one is from a caller
        raise InvalidRequest(INVALID_CURSOR)
    return end
