"""The REST routes. Every module here has a tuple `ROUTES`."""

import pkgutil
from importlib import import_module

from dynamo_shop.gateway.route import Route


def load_routes() -> list[Route]:
    """Return all routes, with fixed paths before the parameterized ones that would match them."""
    modules = [import_module(f"{__name__}.{each.name}") for each in pkgutil.iter_modules(__path__)]
    routes = [route for module in modules for route in module.ROUTES]
    return sorted(routes, key=lambda route: route.path)  # "{" sorts after letters
