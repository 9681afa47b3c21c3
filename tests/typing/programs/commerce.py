"""Carts, logins and catalogs. The functions are type-checked, never called."""

from dataclasses import dataclass

import msgspec  # noqa: F401
import pydantic  # noqa: F401

from dynamo_client import Cart, Carts, Catalog, Database, Login, Logins, Page, typed


@dataclass
class Product:
    category: str


TEA = Product(category="tea")


async def shop(carts: Carts) -> Cart:
    await carts.add("ann", "mug", 2, request_id="form")
    await carts.add("ann", "mug", "2")  # wrong
    cart = await carts.merge("guest", into="ann")
    print(cart.lines["mug"] + 1)
    print(cart.lines["mug"].upper())  # wrong
    await carts.set_quantity("ann", "mug", 1, seen=cart.view)
    await carts.set_quantity("ann", "mug", 1)  # wrong
    await carts.clear("ann", seen=cart.lines)  # wrong
    return await carts.clear("ann", seen=cart)


async def sign_in(logins: Logins, cookie: str | None) -> Login | None:
    print((await logins.start("ann", {"theme": "dark"})).upper())
    await logins.start(7)  # wrong
    print((await logins.find(cookie)).user)  # wrong
    if login := await logins.find(cookie, allow_unverified=True):
        print(login.user, login.verified, login.started_at.year)
        await logins.end(login)  # wrong
    return await logins.update(cookie, theme="light")


async def browse(products: Catalog[Product]) -> Page[Product]:
    await products.put_all({"sencha": TEA})
    await products.put_all({"sencha": 1})  # wrong
    page = await products.list(category="tea", limit=24)
    print(page.products["sencha"].category)
    print(page.products["sencha"].categry)  # wrong
    await products.list(category="tea", after=page)  # wrong
    return await products.scan(after=page.cursor)


async def open_all(db: Database) -> None:
    await shop(db.carts())
    await shop(db.logins())  # wrong
    await sign_in(db.logins(idle="30m", lifetime=3600), None)
    products = db.catalog("products", typed(Product), list_by=["category"])
    await browse(products)
    await products.put("sencha", TEA)
    await products.put("sencha", {"category": "tea"})  # wrong
    print((await products.get("sencha")).value.category)
    print((await products.get("sencha")).value.categry)  # wrong
    numbers = db.catalog("numbers", typed(int))
    await browse(numbers)  # wrong
    untyped = db.catalog(list_by=["category"])
    await untyped.put("sencha", {"category": "tea"})
    print((await untyped.list(category="tea")).products["sencha"]["category"])
