"""Carts, logins and a catalog, beside the usual recipes for Redis.

cart      a hash of quantities
login     a string with a TTL, read with GETEX
catalog   a string for each product, and a sorted set of ids for each category
"""

from functools import partial
from itertools import count
from random import Random
from typing import Any

import msgpack

from dynamo_bench.performance.other_stores.pairs import Pair, write_replicated
from dynamo_client.sync import Client

PAGE = 24
CART_SIZES = (20, 200)
OWN_CARTS = 6
OWN_LOGINS = 100
OWN_PRODUCTS = 500
ADDITIONS_PER_CART = 20
IDLE_S = 1800
PRODUCT = {"name": "x" * 40, "description": "x" * 400, "price": 450}


class CommerceCalls:
    """One process's calls, on carts, logins and a category of its own."""

    def __init__(self, db: Client, redis: Any, process: int) -> None:
        self._redis = redis
        self._write = partial(write_replicated, redis)
        self._carts = db.carts()
        self._logins = db.logins(idle=IDLE_S)
        self._catalog = db.catalog(list_by=["category"])
        self._own = f"p{process}"
        self._ids = [f"{self._own}-{number:04}" for number in range(OWN_PRODUCTS)]
        self._tokens: list[str] = []
        self._additions = count()
        self._rng = Random(process)

    def fill(self) -> None:
        product = {**PRODUCT, "category": self._own}
        self._catalog.put_all(dict.fromkeys(self._ids, product))
        self._tokens = [self._logins.start(id, {"theme": "dark"}) for id in self._ids[:OWN_LOGINS]]
        carts = {
            f"{self._own}-{size}-{number}": self._ids[:size]
            for size in CART_SIZES
            for number in range(OWN_CARTS)
        }
        for cart, ids in carts.items():
            for id in ids:
                self._carts.add(cart, id, request_id="fill")
        if self._redis:
            self._redis.mset(dict.fromkeys(self._ids, msgpack.packb(product)))
            self._redis.zadd(self._own, dict.fromkeys(self._ids, 0))
            self._redis.mset(dict.fromkeys(self._tokens, msgpack.packb({"theme": "dark"})))
            for cart, ids in carts.items():
                self._redis.hset(cart, mapping=dict.fromkeys(ids, 1))

    def build_pairs(self) -> dict[str, Pair]:
        draw_id = partial(self._rng.choice, self._ids[:-PAGE])
        pairs = {
            "add to a cart": Pair(
                lambda: self._carts.add(self._choose_new_cart(), draw_id()),
                lambda: self._write("HINCRBY", self._choose_new_cart(), draw_id(), 1),
            )
        }
        for size in CART_SIZES:
            pairs[f"get a cart of {size}"] = self._build_cart_read(size)
        return pairs | {
            "find a login": Pair(
                lambda: self._logins.find(self._draw_token()),
                lambda: msgpack.unpackb(self._write("GETEX", self._draw_token(), "EX", IDLE_S)),
            ),
            "get a product": Pair(
                lambda: self._catalog.get(draw_id()).value,
                lambda: msgpack.unpackb(self._redis.get(draw_id())),
            ),
            f"list {PAGE} products": Pair(
                lambda: self._catalog.list(category=self._own, limit=PAGE, after=draw_id()),
                lambda: self._list_in_redis(draw_id()),
            ),
        }

    def _build_cart_read(self, size: int) -> Pair:
        def draw_cart() -> str:
            return f"{self._own}-{size}-{self._rng.randrange(OWN_CARTS)}"

        return Pair(lambda: self._carts.get(draw_cart()), lambda: self._redis.hgetall(draw_cart()))

    def _list_in_redis(self, after: str) -> list[Any]:
        ids = self._redis.zrangebylex(self._own, f"({after}", "+", 0, PAGE)
        return [msgpack.unpackb(each) for each in self._redis.mget(ids)]

    def _choose_new_cart(self) -> str:
        return f"{self._own}-new-{next(self._additions) // ADDITIONS_PER_CART}"

    def _draw_token(self) -> str:
        return self._rng.choice(self._tokens)
