"""The stored models.

    shop_model_registry   "models"                -> the latest versions, and the active one
    shop_model            product/ID; version     -> related and similar products, pair counts
    shop_model            user/ID; version        -> products
    shop_related          product id              -> related products of any version

All of a version's rows are written before the registry names it. Afterwards only the consumer of
order events changes them. `shop_related` serves products that the active version lacks.
"""

import asyncio
import secrets
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from dynamo_client import DynamoError, Entry, Table, Unavailable, Write
from dynamo_protos.shop.recommendation_pb2 import ModelVersion, ModelVersions
from dynamo_shop.domain.errors import NotFound
from dynamo_shop.services.recommendation.logic import Neighbors
from dynamo_shop.services.recommendation.pairs import PairCounts, add_baskets
from dynamo_shop.store.batches import ItemBatch
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.tables import Tables, TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.concurrency import for_each, split_batches
from dynamo_shop.util.deadline import Deadline

REGISTRY = TableSpec("shop_model_registry", "strong")
ROWS = TableSpec("shop_model", "lww")
RELATED = TableSpec("shop_related", "lww", {"r": 1})
TABLES = (RELATED, ROWS, REGISTRY)

VERSIONS_MAX = 3
REFRESH_S, REFRESH_TIMEOUT_MS = 1.0, 200
"""How long a process uses its copy of the registry, and waits for a newer one."""
CACHED_PRODUCTS_MAX, CACHE_TTL_S = 5_000, 300.0
"""A product takes about 6 KB. Raising the TTL delays other processes' updates."""
BATCH, ATTEMPTS, TIMEOUT_MS, DELETE_CONCURRENCY = 500, 5, 10_000, 32

_KEY = "models"


class TrainedModel(NamedTuple):
    neighbors: Mapping[str, Neighbors]
    personal: Mapping[str, Sequence[str]]
    """By user id."""
    top_sellers: Sequence[str]
    baskets: int
    until_ms: int
    counts: Mapping[str, PairCounts]


class ModelStore:
    def __init__(self, tables: Tables) -> None:
        self._registry, self._rows = tables.strong(REGISTRY.name), tables.table(ROWS.name)
        self._related = tables.table(RELATED.name)
        self._active = Cache[str, ModelVersion](1, REFRESH_S)
        self._last: ModelVersion | None = None
        self._neighbors = Cache[tuple[str, str], Neighbors](CACHED_PRODUCTS_MAX, CACHE_TTL_S)

    async def list_versions(self, timeout_ms: float) -> ModelVersions:
        item = await self._registry.get(_KEY, timeout_ms=timeout_ms)
        return decode_message(ModelVersions, item.get())

    async def get_active(self, deadline: Deadline) -> ModelVersion:
        """Return the active version, or an empty one.

        Without a quorum this is the last known one, because other reads may still succeed.
        """

        async def load() -> ModelVersion:
            try:
                stored = await self.list_versions(min(deadline.left_ms() / 2, REFRESH_TIMEOUT_MS))
            except Unavailable:
                return self._last or ModelVersion()
            versions = {each.version: each for each in stored.versions}
            self._last = versions.get(stored.active, ModelVersion())
            return self._last

        return await self._active.get(_KEY, load)

    async def activate(self, version: str, timeout_ms: float) -> ModelVersions:
        """Raises NotFound."""

        def change(value: Any) -> list[Any]:
            stored = decode_message(ModelVersions, value)
            if version not in (each.version for each in stored.versions):
                raise NotFound(f"no model has the version {version!r}; choose a listed one")
            stored.active = version
            return encode_message(stored)

        item = await self._registry.update(_KEY, change, timeout_ms=timeout_ms)
        self._active.clear()
        return decode_message(ModelVersions, item.value)

    async def get_neighbors(self, version: str, id: str, deadline: Deadline) -> Neighbors:
        async def load() -> Neighbors:
            found = Neighbors(*(await self._read_row(f"product/{id}", version, deadline))[:2])
            if found.related:
                return found
            item = await self._related.get(id, timeout_ms=deadline.left_ms())
            return found._replace(related=item.values[0] if item.values else ())

        neighbors = await self._neighbors.get((version, id), load)
        if not (version or neighbors.related):
            # No version would announce its first list, so only the callers that waited share this.
            asyncio.get_running_loop().call_soon(self._neighbors.invalidate, (version, id))
        return neighbors

    async def record_baskets(self, version: str, baskets: Mapping[int, Collection[str]]) -> None:
        """Update a version with baskets, given by event offset. Raises DynamoError."""
        keys = {id: f"product/{id}" for basket in baskets.values() for id in basket}
        batch = ItemBatch(self._rows, version)
        stored = await batch.read(list(keys.values()))
        rows = {id: stored.get(key, [[], []]) for id, key in keys.items()}
        counts = add_baskets({id: PairCounts(*row[2:]) for id, row in rows.items()}, baskets)
        rows = {id: [each.list_related(), rows[id][1], *each] for id, each in counts.items()}
        await batch.write({keys[id]: row for id, row in rows.items()})
        for id, (related, similar, *_) in rows.items():
            if related and self._neighbors.peek((version, id)):
                self._neighbors.put((version, id), Neighbors(related, similar))

    async def read_personal(self, version: str, user_id: str, deadline: Deadline) -> Sequence[str]:
        return await self._read_row(f"user/{user_id}", version, deadline)

    async def list_user_rows(self, user_id: str, deadline: Deadline) -> list[Entry]:
        entries = self._rows.query(f"user/{user_id}", timeout_ms=deadline.left_ms())
        return [entry async for entry in entries]

    async def delete_rows(self, entries: Sequence[Entry], timeout_ms: float) -> None:
        async def delete(entry: Entry) -> None:
            await self._rows.delete(
                entry.key, entry.context, sort_key=entry.sort_key, timeout_ms=timeout_ms
            )

        await for_each(entries, delete, DELETE_CONCURRENCY)

    async def publish(self, model: TrainedModel, now_ms: int) -> ModelVersion:
        """Store and activate a model, then delete old versions. Raises DynamoError."""
        moment = datetime.fromtimestamp(now_ms / 1000, UTC)
        version = f"{moment:%Y%m%dT%H%M%S}.{now_ms % 1000:03}-{secrets.token_hex(3)}"
        related = [Write(id, each.related) for id, each in model.neighbors.items() if each.related]
        rows: dict[str, Any] = {
            f"product/{id}": [*model.neighbors.get(id, Neighbors()), *model.counts.get(id, ())]
            for id in {*model.neighbors, *model.counts}
        }
        rows |= {f"user/{id}": each for id, each in model.personal.items()}
        await _write(self._rows, [Write(key, row, sort_key=version) for key, row in rows.items()])
        await _write(self._related, related)
        described = ModelVersion(
            version=version,
            until_ms=model.until_ms,
            baskets=model.baskets,
            products=len(related),
            users=len(model.personal),
            top_sellers=model.top_sellers,
            updated_from_ms=0 if model.until_ms else now_ms,
        )

        def register(value: Any) -> list[Any]:
            versions = [described, *decode_message(ModelVersions, value).versions]
            return encode_message(ModelVersions(versions=versions[:VERSIONS_MAX], active=version))

        item = await self._registry.update(_KEY, register, timeout_ms=TIMEOUT_MS)
        # Unlisted rows that are newer may belong to a training that is still running.
        oldest = min(each.version for each in decode_message(ModelVersions, item.value).versions)
        entries = self._rows.scan(timeout_ms=TIMEOUT_MS)
        await self.delete_rows(
            [each async for each in entries if each.sort_key < oldest.encode()], TIMEOUT_MS
        )
        return described

    async def _read_row(self, key: str, version: str, deadline: Deadline) -> Sequence[Any]:
        if not version:
            return ()
        item = await self._rows.get(key, sort_key=version, timeout_ms=deadline.left_ms())
        return item.values[0] if item.values else ()


async def _write(table: Table, writes: Sequence[Write]) -> None:
    """Write in batches, retrying the failed items."""
    for batch in split_batches(writes, BATCH):
        for attempts_left in reversed(range(ATTEMPTS)):
            results = zip(batch, await table.batch_put(batch, timeout_ms=TIMEOUT_MS), strict=True)
            failed = [(write, error) for write, error in results if isinstance(error, DynamoError)]
            if not failed:
                break
            if not attempts_left:
                raise failed[0][1]
            batch = [write for write, _ in failed]
