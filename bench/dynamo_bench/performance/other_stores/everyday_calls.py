"""A shop's calls besides get and put, each with its equivalent in Redis.

Redis stores the same values, and its writes wait for a replica. The exceptions are redis-py's lock
and Django's backend, which cannot wait.
"""

import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from importlib.util import find_spec
from random import Random
from typing import Any

import msgpack

from dynamo_bench.performance.other_stores.adapter import TIMEOUT_S, import_client
from dynamo_bench.performance.other_stores.commerce_calls import PAGE, CommerceCalls
from dynamo_bench.performance.other_stores.pairs import Pair, write_replicated
from dynamo_client import Tls
from dynamo_client.sync import Client, DynamoError, Item, Write

VALUE = os.urandom(1024)
ORDERS = 20
OWN_KEYS, OWN_CARTS = 100, 6
"""Per process."""


def open_django_caches(seeds: str, redis_address: str | None) -> list[Any]:
    """Return our backend, then Redis's if there is a server; nothing if Django is missing."""
    if find_spec("django") is None:
        return []
    import_client("django.conf").settings.configure()
    scheme = "dynamos" if Tls.from_environment() else "dynamo"
    url = f"{scheme}://{seeds}?timeout_ms={round(TIMEOUT_S * 1000)}"
    caches = [import_client("dynamo_client.django.cache").DynamoCache(url, {})]
    if redis_address:
        backend = import_client("django.core.cache.backends.redis").RedisCache
        caches.append(backend(f"redis://{redis_address}", {}))
    return caches


class EverydayCalls:
    """One process's calls. It has its own items and locks; all share the counters."""

    def __init__(self, db: Client, redis: Any, caches: list[Any], process: int) -> None:
        self._redis, self._write, self._caches = redis, partial(write_replicated, redis), caches
        self._catalog = db.table("catalog")
        self._documents, self._ledger = db.table("document"), db.strong("ledger")
        self._commerce = CommerceCalls(db, redis, process)
        self._keys = [f"k{process}-{number}" for number in range(OWN_KEYS)]
        self._customers = [f"c{process}-{number}" for number in range(OWN_CARTS)]
        self._rng = Random(process)

    def fill(self) -> None:
        values = dict.fromkeys(self._keys, VALUE)
        for key in values:
            self._catalog.put(key, VALUE)
            if self._redis:
                self._redis.set(key, msgpack.packb(VALUE))
        for cache in self._caches:
            cache.set_many(values, None)
            cache.add("hits", 0, None)
        for customer in self._customers:
            orders = [Write(customer, VALUE[:200], sort_key=f"{at:03}") for at in range(ORDERS)]
            self._catalog.batch_put(orders)
            if self._redis:
                self._redis.rpush(customer, *[msgpack.packb(VALUE[:200])] * ORDERS)
        self._commerce.fill()

    def build_pairs(self) -> dict[str, Pair]:
        pairs = (
            self._commerce.build_pairs() | self._build_plain_pairs() | self._build_strong_pairs()
        )
        pairs["one CRDT counter"] = Pair(
            lambda: self._documents.counter("likes").add(), lambda: self._write("INCR", "likes")
        )
        return pairs | (self._build_django_pairs() if self._caches else {})

    def _build_plain_pairs(self) -> dict[str, Pair]:
        redis, catalog = self._redis, self._catalog
        customer = partial(self._rng.choice, self._customers)
        return {
            f"batch_get of {PAGE}": Pair(
                lambda: [_get_value(item) for item in catalog.batch_get(self._draw_page())],
                lambda: [msgpack.unpackb(each) for each in redis.mget(self._draw_page())],
            ),
            f"query of {ORDERS}": Pair(
                lambda: [item.value for item in catalog.query(customer())],
                lambda: [msgpack.unpackb(each) for each in redis.lrange(customer(), 0, -1)],
            ),
        }

    def _build_strong_pairs(self) -> dict[str, Pair]:
        return {
            "increment one strong item": Pair(
                lambda: self._ledger.increment("stock"), lambda: self._write("INCR", "stock")
            ),
            "a free lock": Pair(
                lambda: _hold(self._ledger.lock(f"l{self._draw_key()}", ttl="30s")),
                lambda: _hold(self._redis.lock(f"l{self._draw_key()}", timeout=30)),
            ),
        }

    def _build_django_pairs(self) -> dict[str, Pair]:
        def pair(call: Callable[[Any], object]) -> Pair:
            return Pair(lambda: call(self._caches[0]), lambda: call(self._caches[1]))

        def set_and_delete(cache: Any) -> None:
            keys = [f"x{key}" for key in self._draw_page()]
            cache.set_many(dict.fromkeys(keys, VALUE))
            cache.delete_many(keys)

        return {
            "Django incr of one key": pair(lambda cache: cache.incr("hits")),
            f"Django get_many of {PAGE}": pair(lambda cache: cache.get_many(self._draw_page())),
            f"Django set_many and delete_many of {PAGE}": pair(set_and_delete),
        }

    def _draw_key(self) -> str:
        return self._rng.choice(self._keys)

    def _draw_page(self) -> list[str]:
        return self._rng.sample(self._keys, PAGE)


def _get_value(item: Item[Any] | DynamoError) -> object:
    if isinstance(item, DynamoError):
        raise item
    return item.value


def _hold(lock: AbstractContextManager[object]) -> None:
    with lock:
        pass
