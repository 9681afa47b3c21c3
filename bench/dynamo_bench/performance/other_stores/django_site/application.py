"""The site that gunicorn serves. Each page ends with the size of the visitor's cart."""

from typing import Any

from django.conf import settings
from django.core.cache import cache
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

DESCRIPTION_BYTES = 1024


def log_in(request: Any, product: int) -> Any:
    request.session.flush()
    request.session["cart"] = []
    return show_product(request, product)


def add_to_cart(request: Any, product: int) -> Any:
    request.session["cart"] += [product]
    if not cache.add(f"sold-{product}", 1, timeout=None):
        cache.incr(f"sold-{product}")
    return show_product(request, product)


def show_product(request: Any, product: int) -> Any:
    description = cache.get_or_set(f"product-{product}", str(product).ljust(DESCRIPTION_BYTES))
    return HttpResponse(f"{description} {len(request.session['cart'])}")


urlpatterns = [
    path("ready", lambda _: HttpResponse()),
    path("login/<int:product>", log_in),
    path("add/<int:product>", add_to_cart),
    path("show/<int:product>", show_product),
]


def create(url: str) -> Any:
    """Return the WSGI application, with its sessions and cache at a dynamo:// or redis:// URL."""
    sessions, backend = "dynamo_client.django.sessions", "dynamo_client.django.cache.DynamoCache"
    if url.startswith("redis:"):
        sessions = "django.contrib.sessions.backends.cache"
        backend = "django.core.cache.backends.redis.RedisCache"
    settings.configure(
        SECRET_KEY="benchmark",
        ROOT_URLCONF=__name__,
        MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
        SESSION_ENGINE=sessions,
        DYNAMO_URL=url,
        CACHES={"default": {"BACKEND": backend, "LOCATION": url}},
        LOGGING_CONFIG=None,  # so that a failed page's traceback goes to stderr
    )
    return get_wsgi_application()
