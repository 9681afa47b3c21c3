"""The index picks the same route as a search in order."""

import re

from starlette.routing import Match, Route

from dynamo_shop.gateway.route_index import RouteIndex
from dynamo_shop.gateway.routes import load_routes
from dynamo_shop.gateway.storefront.pages import PAGES


def test_every_path_of_the_shop_gets_its_first_matching_route():
    declared = [*PAGES, *load_routes()]
    routes = [Route(each.path, lambda _: None, methods=[each.method]) for each in declared]
    index = RouteIndex(routes)
    for each in declared:
        scope = {"type": "http", "method": each.method, "path": re.sub("{.*?}", "1", each.path)}
        first = next(route for route in routes if route.matches(scope)[0] is Match.FULL)
        match, found = index.matches(scope)
        assert (match, found.get("endpoint")) == (Match.FULL, first.endpoint), each.path
    assert index.matches({"type": "http", "method": "GET", "path": "/missing"})[0] is Match.NONE
