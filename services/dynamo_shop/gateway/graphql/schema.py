"""The GraphQL types. Resolvers return protobuf messages, which supply the plain fields."""

from collections.abc import Callable
from typing import Any, TypeAlias

import strawberry

from dynamo_shop.domain.json_messages import format_amount, to_json
from dynamo_shop.domain.products.categories import drop_paths
from dynamo_shop.gateway.graphql.loaders import Loaders
from dynamo_shop.gateway.routes.cart import GET_CART
from dynamo_shop.gateway.routes.catalog import LIST_FEATURED, list_group
from dynamo_shop.gateway.routes.order import GET_ORDER, LIST_ORDERS
from dynamo_shop.gateway.routes.review import LIST_REVIEWS
from dynamo_shop.gateway.routes.search import SEARCH
from dynamo_shop.gateway.routes.user import GET_ME

Info: TypeAlias = strawberry.Info[Loaders, None]


def _resolver(kind: object, description: str | None = None) -> Callable[[Any], Any]:
    """Declare a method as a field of the GraphQL type `kind`."""
    decorator: Callable[[Any], Any] = strawberry.field(graphql_type=kind, description=description)
    return decorator


def _json_field(name: str) -> Any:
    """Declare a field, such as an enum, that has the same value as in the REST API."""

    def resolve(root: Any) -> Any:
        return to_json(root)[name]

    del resolve.__annotations__["return"]  # the field's own annotation applies
    return strawberry.field(resolver=resolve)


@strawberry.type
class Money:
    currency_code: str

    @_resolver(str, description="An exact decimal, such as 8.99.")
    def amount(self: Any) -> str:
        return format_amount(self)


@strawberry.type
class Address:
    street_address: str
    city: str
    state: str
    country: str
    postal_code: str
    name: str
    phone: str


@strawberry.type
class Rating:
    count: int
    average: float


@strawberry.type
class Review:
    stars: int
    title: str
    text: str
    author: str
    verified_purchase: bool
    written_ms: float


@strawberry.type
class ReviewPage:
    reviews: list[Review]
    next_page_token: str


@strawberry.type
class Product:
    product_id: str
    name: str
    description: str
    picture: str
    brand: str
    price: Money

    @_resolver(list[str])
    def categories(self: Any) -> list[str]:
        return drop_paths(self.categories)

    @_resolver(Rating | None)
    async def rating(self, info: Info) -> Any:
        return await info.context.ratings.load(self.product_id)

    @_resolver(ReviewPage | None)
    async def reviews(self, info: Info, limit: int = 10, page_token: str = "") -> Any:
        page = {"limit": limit, "page_token": page_token}
        return await info.context.run(LIST_REVIEWS, product_id=self.product_id, **page)

    @strawberry.field
    async def variants(self: Any, info: Info) -> "list[Product] | None":
        if not self.group_id:
            return []
        group: Any = await list_group(info.context.run, self.group_id)
        return list(group)


@strawberry.type
class SearchHit:
    product: Product
    sold_out: bool


@strawberry.type
class Facet:
    value: str
    count: int = strawberry.field(description="Includes every variant.")
    grouped_count: int = strawberry.field(description="A variant group counts once.")
    estimated: bool = strawberry.field(description="groupedCount comes from a sample.")


@strawberry.type
class SearchPage:
    hits: list[SearchHit] = strawberry.field(description="One per variant group.")
    total: int = strawberry.field(description="Includes every variant.")
    grouped_total: int = strawberry.field(description="The hits of all pages.")
    estimated: bool = strawberry.field(description="groupedTotal comes from a sample.")
    categories: list[Facet]
    corrected_query: str
    next_page_token: str


@strawberry.type
class Line:
    product_id: str
    quantity: int

    @_resolver(Product | None, description="Null if it is not sold.")
    async def product(self, info: Info) -> Any:
        return await info.context.load_product(self.product_id)


@strawberry.type
class Cart:
    lines: list[Line]
    may_be_incomplete: bool


@strawberry.type
class OrderLine(Line):
    name: str
    price: Money


@strawberry.type
class Tracking:
    carrier: str
    number: str
    url: str


@strawberry.type
class Order:
    order_id: str
    number: str
    lines: list[OrderLine]
    shipping_cost: Money
    total: Money
    address: Address
    tracking_id: str
    tracking: Tracking
    placed_ms: float
    state: str = _json_field("state")
    payment_state: str = _json_field("payment_state")
    fulfilment_state: str = _json_field("fulfilment_state")


@strawberry.type
class OrderPage:
    orders: list[Order]
    next_page_token: str


@strawberry.type
class SavedAddress:
    address_id: str
    address: Address


@strawberry.type
class User:
    user_id: str
    email: str
    name: str
    currency_code: str
    addresses: list[SavedAddress]
    roles: list[str] = _json_field("roles")


@strawberry.type
class Query:
    @_resolver(Product | None)
    async def product(self, info: Info, product_id: str) -> Any:
        return await info.context.load_product(product_id)

    @_resolver(list[Product] | None, description="The first 50 featured products.")
    async def products(self, info: Info) -> Any:
        return (await info.context.run(LIST_FEATURED)).products

    @_resolver(SearchPage | None, description="An empty query lists everything.")
    async def search(
        self,
        info: Info,
        query: str = "",
        categories: list[str] | None = None,
        limit: int = 20,
        page_token: str = "",
    ) -> Any:
        page = {"limit": limit, "page_token": page_token}
        return await info.context.run(SEARCH, query=query, categories=categories, **page)

    @_resolver(Cart | None)
    async def cart(self, info: Info) -> Any:
        return await info.context.run(GET_CART)

    @_resolver(User | None)
    async def me(self, info: Info) -> Any:
        return await info.context.run(GET_ME)

    @_resolver(Order | None)
    async def order(self, info: Info, order_id: str) -> Any:
        return await info.context.run(GET_ORDER, order_id=order_id)

    @_resolver(OrderPage | None, description="Your orders, newest first.")
    async def orders(self, info: Info, limit: int = 20, page_token: str = "") -> Any:
        return await info.context.run(LIST_ORDERS, limit=limit, page_token=page_token)
