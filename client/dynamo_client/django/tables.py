"""The connection and tables that the Django backends share."""

from collections.abc import Callable
from functools import lru_cache, wraps
from hashlib import sha256
from pathlib import PurePath
from typing import Any

from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN
from dynamo_client._runtime.shared_store import load_shared_store
from dynamo_client.sync import Client, StrongTable, TableMapping, UnknownTable

DIRECTORY_TIMEOUT_MS = 5000
"""Long enough for the node of a shared store to restart."""
CACHED_LOCATIONS = 16
"""A test suite may use a new cluster for each test. The clients of earlier ones are then closed."""


@lru_cache(CACHED_LOCATIONS)
def get_client(url: str | PurePath) -> Client:
    """Django creates backends per thread or request; one client serves the whole process."""
    if isinstance(url, PurePath) or url.startswith(("/", "./", "../", "~")):
        return Client(load_shared_store(url), timeout_ms=DIRECTORY_TIMEOUT_MS)
    return Client(url)


@lru_cache(2 * CACHED_LOCATIONS)
def open_table(url: str | PurePath, name: str) -> StrongTable:
    """Return a strong table, creating it if it is missing. A failure is not cached."""
    open_mapping(url, name)._run(lambda table: table.get("probe"))
    return get_client(url).strong(name)


@lru_cache(2 * CACHED_LOCATIONS)
def open_mapping(url: str | PurePath, name: str) -> TableMapping[Any]:
    """Return a table for reads and deletes, which do not create it."""
    return get_client(url).mapping(name)


def recreating_table[**P, T](method: Callable[P, T]) -> Callable[P, T]:
    """Repeat a call whose table was dropped, as a shared fixture does between tests."""

    @wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(*args, **kwargs)
        except UnknownTable:
            open_table.cache_clear()
        return method(*args, **kwargs)

    return call


def hash_key(key: str) -> str:
    """Return a key of fixed length, whatever the original contains."""
    return sha256(key.encode("utf-8", "surrogatepass")).hexdigest()


def clamp_ttl(seconds: float) -> float:
    """Return the nearest TTL that the store accepts."""
    return min(max(seconds, TTL_MS_MIN / 1000), TTL_MS_MAX / 1000)
