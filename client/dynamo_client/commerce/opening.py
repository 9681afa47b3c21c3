"""The methods with which both asyncio clients open carts, logins and catalogs."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from dynamo.codecs.codec import MaybeV, V
from dynamo_client._requests.ttl import Duration
from dynamo_client._runtime import lazy_types as lazy
from dynamo_client.codecs import Codec


class OpensCommerce:
    _resolve: Callable[..., Awaitable[Any]]
    """Returns the caller's open `Database`."""

    def carts(self, name: str = "carts", **settings: Any) -> "lazy.Carts":
        """Open shopping carts. Their first request creates the table.

        `name`: the table's name.
        `settings`: further settings of a new table, such as `regions`, `n` or `ttl`.
        """
        return lazy.Carts(self._resolve, name, settings)

    def logins(
        self,
        name: str = "logins",
        *,
        idle: Duration = "30m",
        lifetime: Duration = "30d",
        **settings: Any,
    ) -> "lazy.Logins":
        """Open logins. Their first request creates the table.

        `name`: the table's name.
        `idle`: how long a login lasts without a `find`.
        `lifetime`: how long a new login lasts at most.
        `settings`: further settings of a new table, such as `n` or `regions`. With several regions
          it is a global table, so that a sign-out is final in all of them.
        """
        return lazy.Logins(self._resolve, name, idle, lifetime, settings)

    def catalog(
        self,
        name: str = "products",
        codec: Codec[V, MaybeV] | None = None,
        *,
        list_by: Sequence[str] = (),
        **settings: Any,
    ) -> "lazy.Catalog[V]":
        """Open a catalog. Its first request creates its two tables.

        `name`: the name of the products' table.
        `codec`: converts products to and from fields, such as `typed(Product)`; by default MSGPACK.
        `list_by`: the fields by which products can be listed. It cannot be changed later.
        `settings`: further settings of the new tables, such as `regions` or `n`.
        """
        return lazy.Catalog(self._resolve, name, codec, list_by, settings)
