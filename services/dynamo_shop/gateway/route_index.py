"""Find a request's route by the start of its path. The router would try some 200 in turn."""

from collections.abc import Iterable

from starlette.routing import BaseRoute, Match, Route
from starlette.types import Receive, Scope, Send

_CHOSEN = "dynamo_shop.route"


class RouteIndex(BaseRoute):
    """Placed first, it picks the route that the router would, and leaves it all other requests."""

    def __init__(self, routes: Iterable[BaseRoute]) -> None:
        fixed = [(each.path.partition("{")[0], each) for each in routes if isinstance(each, Route)]
        self._candidates = {
            head: [
                each for start, each in fixed if start.startswith(head) or head.startswith(start)
            ]
            for head in {_find_head(start) for start, _ in fixed}
        }

    def matches(self, scope: Scope) -> tuple[Match, Scope]:
        for route in self._candidates.get(_find_head(scope["path"]), ()):
            match, found = route.matches(scope)
            if match is Match.FULL:
                return match, {**found, _CHOSEN: route}
        return Match.NONE, {}

    async def handle(self, scope: Scope, receive: Receive, send: Send) -> None:
        await scope[_CHOSEN].handle(scope, receive, send)


def _find_head(path: str) -> str:
    """Return the first segment, or the first two of a REST path."""
    end = path.find("/", len("/api/") if path.startswith("/api/") else 1)
    return path if end < 0 else path[:end]
