"""A catalog of products, with listings by their fields. `listings.py` has its invariant."""

import asyncio
from collections.abc import AsyncIterable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import batched
from typing import Any, Generic, NamedTuple

from dynamo.codecs.codec import V
from dynamo.codecs.values import encode_value
from dynamo.errors import DynamoError, InvalidRequest, Unavailable, ValueTooLarge
from dynamo.messages.batch import BATCH_BYTES_MAX
from dynamo.util.builtin_types import is_integer
from dynamo_client._requests.arguments import as_list
from dynamo_client._requests.batch.fan_out import gather_results
from dynamo_client._requests.batch.write import Write
from dynamo_client._requests.codec_checks import find_converter
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.commerce.listings import (
    MISSING,
    NO_VERSION,
    Product,
    decode_product,
    merge_products,
    name_listing,
)
from dynamo_client.commerce.tables import ID_BYTES_MAX, OwnTable, Resolve, check_text
from dynamo_client.database import Database
from dynamo_client.item import Entry, Item, copy_partial
from dynamo_client.table import Table
from dynamo_client.transactions.conversion import Conversion

PAGE_PRODUCTS_MAX = 500
PRODUCTS_PER_WRITE = 100
"""Raising it loads a catalog in fewer round trips, with larger requests."""
ROWS_PER_WRITE = 1000
_FIELDS_KEY = "="
"""The item of the listings' table that records `list_by`. No listing has this key."""


@dataclass(frozen=True)
class Page(Generic[V]):
    """A part of a listing."""

    products: dict[str, V]
    """By id. A page may be short, or even empty, although another follows."""
    cursor: str | None
    """The `after` of the next page, or None on the last one."""
    partial: bool
    """Whether too few owners answered, so that products may be missing or out of date."""


class _Tables(NamedTuple):
    db: Database
    products: Table[Any, Any]
    listings: Table[Any, Any]


class Catalog(Generic[V]):
    """Products by id, in one table, and their listings in a second one, `NAME-listings`.

    Reads and writes succeed while an owner and R and W nodes answer. Of concurrent puts, the latest
    wins. All methods may raise Unavailable and InvalidRequest, and writes may raise OutcomeUnknown.
    """

    def __init__(
        self,
        resolve: Resolve,
        name: str,
        codec: Codec[V, Any] | None,
        list_by: Iterable[str],
        settings: dict[str, Any],
    ) -> None:
        self.name = name
        self._codec = codec or MSGPACK
        self._fields = _parse_fields(list_by)
        if self._fields and Conversion(self._codec).hides_fields:
            raise InvalidRequest("list_by reads fields; use the codec MSGPACK, JSON or typed(TYPE)")
        settings = {"conflict_rule": "siblings", **settings}
        self._products = OwnTable(resolve, name, settings)
        self._listings = OwnTable(resolve, f"{name}-listings", settings)
        self._has_checked_fields = False

    async def get(self, id: str) -> Item[V]:
        """Return a product, in one round trip. The item is false if there is none.

        `id`: the product's id.
        """
        item = await (await self._open()).products.get(id)
        stored = _decode(item).value
        values = [] if stored is None else [Conversion(self._codec).load(stored)]
        return copy_partial(item, Item(values, b"", item._expiry_ms))

    async def put(self, id: str, product: V) -> None:
        """Store a product, and list it. Pages show it once this has returned.

        `id`: the product's id.
        `product`: a value that the catalog's codec can encode.
        """
        await self.put_all({id: product})

    async def put_all(self, products: Mapping[str, V]) -> None:
        """Check all the products, and store them in batches. After Unavailable, repeat the call.

        `products`: the products by their ids.
        """
        conversion = Conversion(self._codec)
        stored = {}
        largest_bytes = 1
        for id, product in products.items():
            check_text("a product's id", id, ID_BYTES_MAX)
            if product is None:
                raise InvalidRequest(f"the product {id!r:.100} is None; use delete")
            stored[id] = conversion.store(product)
            self._require_listed_fields(product, stored[id])
            for key in Product(NO_VERSION, stored[id]).list_keys(self._fields):
                check_text(f"a listed field of {id!r:.100}, with its name,", key, ID_BYTES_MAX)
            largest_bytes = max(largest_bytes, len(encode_value(MSGPACK, stored[id])))
        count = min(PRODUCTS_PER_WRITE, BATCH_BYTES_MAX // 2 // largest_bytes or 1)
        for part in batched(stored.items(), count, strict=False):
            await self._write(dict(part))

    async def delete(self, id: str) -> None:
        """Remove a product, if it exists. Its id and version stay stored.

        `id`: the product's id.
        """
        check_text("a product's id", id, ID_BYTES_MAX)
        await self._write({id: None})

    async def list(self, *, limit: int = 50, after: str | None = None, **field: Any) -> Page[V]:
        """Return a page of the products that have one value in a field, in the order of their ids.

        A page takes two round trips, wherever it starts.

        `limit`: the most products to return, up to 500.
        `after`: the `cursor` of the previous page.
        `field`: one field of `list_by` and its value, such as `category="tea"`.
        """
        if len(field) != 1 or not field.keys() <= {*self._fields}:
            raise InvalidRequest(
                f"pass one field of list_by, which is {self._fields}, not {[*field]}; "
                "`scan` returns all products"
            )
        _check_limit(limit)
        key = name_listing(*field.popitem())
        tables = await self._open()
        query = tables.listings.query(key, gt=after or None, limit=limit + 1)
        rows, _ = await asyncio.gather(_read_rows(query), self._check_fields(tables, record=False))
        ids = [*rows][:limit]
        is_partial = query.partial
        conversion = Conversion(self._codec)
        products: dict[str, V] = {}
        stale = []
        for id, item in (await _read_products(tables, ids)).items():
            if isinstance(item, Unavailable):
                is_partial = True
                continue
            product = _decode(item)
            is_partial |= _unwrap(item).partial
            if key in product.list_keys(self._fields):
                products[id] = conversion.load(product.value)
            elif rows[id].value <= product.version:
                stale.append(rows[id])
        if stale and not is_partial:
            await self._remove_stale(tables, key, stale)
        return Page(products, ids[-1] if len(rows) > limit else None, is_partial)

    async def scan(self, *, limit: int = 50, after: str | None = None) -> Page[V]:
        """Return a page of all products, in no useful order.

        `limit`: the most products to return, up to 500.
        `after`: the `cursor` of the previous page.
        """
        _check_limit(limit)
        try:
            position = bytes.fromhex(after) if after else None
        except TypeError, ValueError:
            raise InvalidRequest("after is not the cursor of a page of `scan`") from None
        entries = (await self._open()).products.scan(limit=limit, after=position)
        found = {entry.key.decode(): _decode(entry).value async for entry in entries}
        load = Conversion(self._codec).load
        products = {id: load(stored) for id, stored in found.items() if stored is not None}
        return Page(products, entries.cursor.hex() if entries.cursor else None, entries.partial)

    def _require_listed_fields(self, product: object, stored: object) -> None:
        """Refuse an object that would silently be missing from a field's listings."""
        if isinstance(product, Mapping) or not isinstance(stored, dict):
            return
        converter = find_converter(self._codec)
        is_only_type = converter is not None and type(product) is converter.value_type
        for field in self._fields:
            is_expected = (
                getattr(product, field) is not None if hasattr(product, field) else is_only_type
            )
            if is_expected and field not in stored:
                raise InvalidRequest(
                    f"list_by has {field!r}, but this {type(product).__name__} is stored with the "
                    f"fields {[*stored]}; name one of those, and do not omit its default"
                )

    async def _write(self, values: dict[str, Any]) -> None:
        tables = await self._open()
        await self._check_fields(tables, record=True)
        items = await _read_products(tables, [*values])
        old = {id: _decode(item) for id, item in items.items()}
        now_ms = tables.db.time_ms()
        new = {id: old[id].replace(value, now_ms) for id, value in values.items()}
        listed = {(key, id) for id in new for key in new[id].list_keys(self._fields)}
        unlisted = {(key, id) for id in old for key in old[id].list_keys(self._fields)} - listed
        stale = []
        for names in batched(sorted(listed | unlisted), ROWS_PER_WRITE, strict=False):
            writes = []
            for (key, id), row in zip(names, await tables.listings.batch_get(names), strict=True):
                if (key, id) in listed:
                    row = _unwrap(row)
                    version = max(row.get(NO_VERSION), new[id].version)
                    writes.append(Write(key, version, row.context, id))
                elif isinstance(row, Item) and row and row.value <= new[id].version:
                    stale.append((key, id, row.context))
            _raise_first(await tables.listings.batch_put(writes))
        writes = [Write(id, new[id].encode(), _unwrap(items[id]).context) for id in new]
        _raise_first(await tables.products.batch_put(writes))
        await _delete_rows(tables, stale)

    async def _remove_stale(self, tables: _Tables, key: str, rows: Sequence[Entry[Any]]) -> None:
        """Delete the rows that an interrupted put, or one during a partition, has left."""
        ids = [row.sort_key.decode() for row in rows]
        items = await tables.products.batch_get(
            ids, blocking_repair=True, timeout_ms=tables.db._timeout_ms / 2
        )
        stale = []
        for id, row, item in zip(ids, rows, items, strict=True):
            product = MISSING if isinstance(item, DynamoError) else _decode(item)
            if row.value <= product.version and key not in product.list_keys(self._fields):
                stale.append((key, id, row.context))
        await _delete_rows(tables, stale)

    async def _check_fields(self, tables: _Tables, *, record: bool) -> None:
        """Refuse another `list_by` than the first writer's, whose listings would lack products."""
        if self._has_checked_fields:
            return
        table = tables.db.table(self._listings.name, MSGPACK)
        with suppress(Unavailable):  # the next call checks
            item = await table.get(_FIELDS_KEY, timeout_ms=tables.db._timeout_ms / 2)
            for fields in item.values:
                if fields != self._fields:
                    raise InvalidRequest(
                        f"{self.name} is listed by {fields}, not {self._fields}; to change that, "
                        "copy its products to a new catalog"
                    )
            if item:
                self._has_checked_fields = True
            elif record and not item.partial:
                await table.update(_FIELDS_KEY, lambda _: self._fields)
                self._has_checked_fields = True

    async def _open(self) -> _Tables:
        db, _ = await self._products.open()
        await self._listings.open()
        return _Tables(
            db,
            db.table(self._products.name, MSGPACK, merge=merge_products),
            db.table(self._listings.name, MSGPACK, merge=max),
        )

    def __repr__(self) -> str:
        return f"Catalog({self.name!r}, list_by={self._fields})"


async def _read_rows(query: AsyncIterable[Entry[Any]]) -> dict[str, Entry[Any]]:
    return {row.sort_key.decode(): row async for row in query}


async def _read_products(tables: _Tables, ids: list[str]) -> dict[str, Item[Any] | DynamoError]:
    """Read in one batch, and again what did not fit into its response."""
    items = dict(zip(ids, await tables.products.batch_get(ids), strict=True))
    left = [id for id in ids if isinstance(items[id], ValueTooLarge)]
    return items | await _read_products(tables, left) if 0 < len(left) < len(ids) else items


async def _delete_rows(tables: _Tables, rows: Iterable[tuple[str, str, bytes]]) -> None:
    """Delete the versions that each (key, id, context) covers. A row that stays harms no page."""
    delete = partial(tables.listings.delete, timeout_ms=tables.db._timeout_ms / 2)
    deletes = [partial(delete, key, context, sort_key=id) for key, id, context in rows]
    for part in batched(deletes, ROWS_PER_WRITE, strict=False):
        await gather_results(part)


def _unwrap(result: Item[Any] | DynamoError) -> Item[Any]:
    if isinstance(result, DynamoError):
        raise result
    return result


def _decode(result: Item[Any] | DynamoError) -> Product:
    item = _unwrap(result)
    return decode_product(item.value) if item.found else MISSING


def _raise_first(results: Iterable[object]) -> None:
    for result in results:
        if isinstance(result, DynamoError):
            raise result


def _parse_fields(list_by: Iterable[str]) -> list[str]:
    fields = as_list("list_by", list_by)
    for field in fields:
        if not isinstance(field, str) or not field or "=" in field or field in ("limit", "after"):
            raise InvalidRequest(
                f"cannot list by {field!r:.100}; a field cannot be limit or after, or contain `=`"
            )
    return sorted({*fields})


def _check_limit(limit: object) -> None:
    if not is_integer(limit) or not 1 <= limit <= PAGE_PRODUCTS_MAX:
        raise InvalidRequest(f"limit must be from 1 to {PAGE_PRODUCTS_MAX}, not {limit!r:.100}")
