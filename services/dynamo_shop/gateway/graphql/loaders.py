"""One query's access to the services: batched where they allow it, and limited in total."""

from typing import Any

from strawberry.dataloader import DataLoader

from dynamo_shop.domain.ids import check_id
from dynamo_shop.gateway.errors import HttpError
from dynamo_shop.gateway.route import ALL, Route
from dynamo_shop.gateway.visit import Visit

BATCH_SIZE = 50
"""The batch limit of the catalog and of reviews."""
CALLS_MAX = 60
"""Calls to services for one query. Further fields fail with TOO_COMPLEX."""

_PRODUCTS = Route("POST /graphql", "catalog.BatchGetProducts", "browse", "", accept=ALL)
_RATINGS = Route("POST /graphql", "review.BatchGetRatings", "browse", "", accept=ALL)


class Loaders:
    def __init__(self, visit: Visit) -> None:
        self._visit, self._calls = visit, 0
        self._products = DataLoader(self._load_products, max_batch_size=BATCH_SIZE)
        self.ratings = DataLoader(self._load_ratings, max_batch_size=BATCH_SIZE)

    async def run(self, route: Route, **values: Any) -> Any:
        """Run a route under its policy, leaving out the values that are None."""
        self._calls += 1
        if self._calls > CALLS_MAX:
            message = f"the query needs more than {CALLS_MAX} lookups; request smaller pages"
            raise HttpError(422, "TOO_COMPLEX", message)
        given = {name: value for name, value in values.items() if value is not None}
        return await self._visit.run(route, **given)

    async def load_product(self, product_id: str) -> Any:
        """Return the product, or None. An invalid id must not fail the rest of its batch."""
        check_id("productId", product_id)
        return await self._products.load(product_id)

    async def _load_products(self, ids: list[str]) -> list[Any]:
        response = await self.run(_PRODUCTS, product_ids=ids)
        found = {product.product_id: product for product in response.products}
        return [found.get(id) for id in ids]

    async def _load_ratings(self, ids: list[str]) -> list[Any]:
        return list((await self.run(_RATINGS, product_ids=ids)).ratings)
