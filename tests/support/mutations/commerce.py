"""A bug against each promise of carts, logins and catalogs, with the kind of item to test."""

from scenarios.commerce_simulation.items import Product, Shopper, User

from dynamo_client.commerce import carts, catalog, listings, logins
from dynamo_client.commerce.cart_state import CartState, LineEdit
from dynamo_client.commerce.login_records import LoginRecord
from mutations.mutation import Mutation

_add_delta = carts.add_delta
_open_carts = carts.Carts._open
_open_logins = logins.Logins._open
_start = logins.Logins.start
_list_keys = listings.Product.list_keys
_merge_logins = LoginRecord.merge
_build_change = carts.build_quantity_change


def _always(open, *, strict):
    return lambda self, **_: open(self, strict=strict)


def _remove_all_units(state, seen, product, quantity, now_ms):
    unseen = dict.fromkeys(set(state.edit_ids(product)) - {*seen.edits}, now_ms)
    return _build_change(state, seen, product, quantity, now_ms).merge(CartState({}, unseen))


async def _name_each_attempt(document, delta):
    stamped = {f"{name}@{edit.stamp_ms}": edit for name, edit in delta.edits.items()}
    await _add_delta(document, delta if delta.removed else delta._replace(edits=stamped))


async def _keep_token(self, user):
    token = await _start(self, user)
    db, table, _ = await self._open(strict=False)
    await db.table(table.name).put(token, user)
    return token


def _forget_revocation(self, other):
    return _merge_logins(self, other)._replace(revoked=self.revoked and other.revoked)


class _EveryListing(set):
    def __contains__(self, key):
        return True


def _match_everything(self, fields):
    return _EveryListing(_list_keys(self, fields)) if self.value else set()


async def _delete_without_context(tables, rows):
    for key, id, _ in rows:
        await tables.listings.delete(key, sort_key=id)


def _plant(kind, problem, *patches):
    return Mutation(problem, patches), kind


MUTATIONS = {
    "an addition needs owners": _plant(
        Shopper, "is unavailable", (carts.Carts, "_open", _always(_open_carts, strict=True))
    ),
    "additions of a product share an id": _plant(
        Shopper, "has lost units", (carts, "hash_id", lambda _, line: line)
    ),
    "each attempt is a new addition": _plant(
        Shopper, "has too many units", (carts, "add_delta", _name_each_attempt)
    ),
    "the larger copy of an edit wins": _plant(
        Shopper, "has too many units", (LineEdit, "merge", lambda one, other: max(one, other))
    ),
    "a removal is sloppy": _plant(
        Shopper, "has too many units", (carts.Carts, "_open", _always(_open_carts, strict=False))
    ),
    "a quantity replaces all units": _plant(
        Shopper, "has lost units", (carts, "build_quantity_change", _remove_all_units)
    ),
    "a sign-in needs owners": _plant(
        User, "is unavailable", (logins.Logins, "_open", _always(_open_logins, strict=True))
    ),
    "one owner verifies a login": _plant(
        User, "after its end", (logins.Logins, "_open", _always(_open_logins, strict=False))
    ),
    "an update beats a revocation": _plant(
        User, "after its end", (LoginRecord, "merge", _forget_revocation)
    ),
    "the token is a key": _plant(User, "token is stored", (logins.Logins, "start", _keep_token)),
    "a row is not checked": _plant(
        Product, "does not match", (listings.Product, "list_keys", _match_everything)
    ),
    "a row is deleted whatever its version": _plant(
        Product, "missing from its listing", (catalog, "_delete_rows", _delete_without_context)
    ),
}
"""Each mutation's effect is a part of the message that reports it."""
