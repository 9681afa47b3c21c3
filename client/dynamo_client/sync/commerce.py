"""The blocking interface to `dynamo_client.commerce`."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Generic

from dynamo.codecs.codec import V
from dynamo_client._runtime.connector import Connector, PerConnection
from dynamo_client._runtime.loop_thread import LoopThread
from dynamo_client.commerce import carts as asynchronous_carts
from dynamo_client.commerce import catalog as asynchronous_catalog
from dynamo_client.commerce import logins as asynchronous_logins
from dynamo_client.commerce.cart_views import Cart
from dynamo_client.commerce.catalog import Page
from dynamo_client.commerce.logins import Login
from dynamo_client.database import Database
from dynamo_client.item import Item
from dynamo_client.mapping import copy_values


class _Wrapper[T]:
    def __init__(self, connector: Connector, name: str, open: Callable[[Database], T]) -> None:
        self.name = name
        self._binding: PerConnection[T] = PerConnection(connector, partial(_open, open))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"


def _open[T](open: Callable[[Database], T], connection: LoopThread) -> T:
    return open(connection.database)


class Carts(_Wrapper[asynchronous_carts.Carts]):
    """Shopping carts. It is the blocking form of `dynamo_client.Carts`."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(self, id: str) -> Cart:
        """Return a cart, which has no lines if it is new. Any R nodes can answer.

        `id`: the cart's id, such as that of its user or guest.
        """
        connection, carts = self._binding.resolve()
        return connection.run(carts.get(id))

    def add(
        self, id: str, product: str, quantity: int = 1, *, request_id: str | None = None
    ) -> None:
        """Add units of a product, in one round trip.

        `id`: the cart's id.
        `product`: the product's id, of up to 128 bytes.
        `quantity`: 1 to 10,000.
        `request_id`: a unique name for this addition, such as a token in its form. A repeat with
          the same arguments then adds nothing, even after OutcomeUnknown.
        """
        connection, carts = self._binding.resolve()
        connection.run(carts.add(id, product, quantity, request_id=request_id))

    def set_quantity(self, id: str, product: str, quantity: int, *, seen: Cart | str) -> Cart:
        """Change the quantity that a view showed, and return the cart.

        Units that were added since that view stay, and units that were removed do not return.
        Repeating the call changes nothing.

        `id`: the cart's id.
        `product`: the product's id.
        `quantity`: 0 to 10,000, where 0 removes the line.
        `seen`: the cart that the customer was shown, or its `view`.
        """
        connection, carts = self._binding.resolve()
        return connection.run(carts.set_quantity(id, product, quantity, seen=seen))

    def clear(self, id: str, *, seen: Cart | str) -> Cart:
        """Remove what a view showed, as after its purchase, and return what was added since.

        `id`: the cart's id.
        `seen`: the cart that the customer was shown, or its `view`.
        """
        connection, carts = self._binding.resolve()
        return connection.run(carts.clear(id, seen=seen))

    def merge(self, id: str, *, into: str) -> Cart:
        """Move a guest's lines to another cart, and return that. After an error, repeat the call.

        With regions, this waits about a second for the changes that were made in the others, and
        raises Unavailable while one of them is cut off.

        `id`: the id of the cart to empty.
        `into`: the id of the cart that gains its lines.
        """
        connection, carts = self._binding.resolve()
        return connection.run(carts.merge(id, into=into))


class Logins(_Wrapper[asynchronous_logins.Logins]):
    """Logins. It is the blocking form of `dynamo_client.Logins`."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def start(self, user: str, data: Mapping[str, Any] | None = None) -> str:
        """Sign a user in, and return the new token.

        `user`: the user's id.
        `data`: fields to keep with the login, whose values MSGPACK can encode.
        """
        connection, logins = self._binding.resolve()
        return connection.run(logins.start(user, data))

    def find(self, token: str | None, *, allow_unverified: bool = False) -> Login | None:
        """Return a token's login and start its idle time again, in one round trip; or return None.

        `token`: the result of `start`.
        `allow_unverified`: what to do if too few owners answer to rule out a sign-out. By default
          the call raises Unavailable. With True, it returns the login with `verified` false if R
          nodes answer, or one of a global table, and have a copy. Let such a user browse, not pay.
        """
        connection, logins = self._binding.resolve()
        return connection.run(logins.find(token, allow_unverified=allow_unverified))

    def update(self, token: str | None, /, **data: Any) -> Login | None:
        """Set fields of a login, and return it; or return None if it has ended.

        Concurrent updates of different fields all apply. For one field, the latest does.

        `token`: the result of `start`.
        `data`: the fields to set.
        """
        connection, logins = self._binding.resolve()
        return connection.run(logins.update(token, **data))

    def end(self, token: str | None) -> None:
        """Sign out. Once this has returned, the token is invalid for good. Repeat it on error.

        `token`: the result of `start`.
        """
        connection, logins = self._binding.resolve()
        connection.run(logins.end(token))

    def end_all(self, user: str) -> None:
        """End every login that a user has started so far, as after a change of password.

        `user`: the user's id.
        """
        connection, logins = self._binding.resolve()
        connection.run(logins.end_all(user))


class Catalog(_Wrapper[asynchronous_catalog.Catalog[V]], Generic[V]):
    """Products and their listings. It is the blocking form of `dynamo_client.Catalog`."""

    # Generated below this line by tools/generate_sync.py; do not edit.

    def get(self, id: str) -> Item[V]:
        """Return a product, in one round trip. The item is false if there is none.

        `id`: the product's id.
        """
        connection, catalog = self._binding.resolve()
        return connection.run(catalog.get(id))

    def put(self, id: str, product: V) -> None:
        """Store a product, and list it. Pages show it once this has returned.

        `id`: the product's id.
        `product`: a value that the catalog's codec can encode.
        """
        connection, catalog = self._binding.resolve()
        connection.run(catalog.put(id, product))

    def put_all(self, products: Mapping[str, V]) -> None:
        """Check all the products, and store them in batches. After Unavailable, repeat the call.

        `products`: the products by their ids.
        """
        connection, catalog = self._binding.resolve()
        connection.run(catalog.put_all(copy_values(products)))

    def delete(self, id: str) -> None:
        """Remove a product, if it exists. Its id and version stay stored.

        `id`: the product's id.
        """
        connection, catalog = self._binding.resolve()
        connection.run(catalog.delete(id))

    def list(self, *, limit: int = 50, after: str | None = None, **field: Any) -> Page[V]:
        """Return a page of the products that have one value in a field, in the order of their ids.

        A page takes two round trips, wherever it starts.

        `limit`: the most products to return, up to 500.
        `after`: the `cursor` of the previous page.
        `field`: one field of `list_by` and its value, such as `category="tea"`.
        """
        connection, catalog = self._binding.resolve()
        return connection.run(catalog.list(limit=limit, after=after, **field))

    def scan(self, *, limit: int = 50, after: str | None = None) -> Page[V]:
        """Return a page of all products, in no useful order.

        `limit`: the most products to return, up to 500.
        `after`: the `cursor` of the previous page.
        """
        connection, catalog = self._binding.resolve()
        return connection.run(catalog.scan(limit=limit, after=after))
