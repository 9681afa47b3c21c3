"""The connection and tables that the Django backends share."""

from datetime import timedelta
from functools import cache
from hashlib import sha256
from os import PathLike

from dynamo.util.durations import TTL_MS_MAX, TTL_MS_MIN
from dynamo.wire.in_process import load_shared_store
from dynamo_client.sync import Client, InvalidRequest, StrongTable, UnknownTable

DIRECTORY_TIMEOUT_MS = 5000
"""Long enough for another process to take over an embedded store."""


@cache
def get_client(url: str | PathLike[str]) -> Client:
    """Django creates backends per thread or request; one client serves the whole process."""
    if isinstance(url, PathLike) or url.startswith(("/", "./", "../", "~")):
        return Client(load_shared_store(url), timeout_ms=DIRECTORY_TIMEOUT_MS)
    return Client(url)


@cache
def open_table(url: str | PathLike[str], name: str) -> StrongTable:
    """Return a strong table, creating it if it is missing. A failure is not cached."""
    client = get_client(url)
    table = client.strong(name)
    try:
        table.get("probe")
    except UnknownTable:
        try:
            client.create_table(name, conflict_rule="strong")
        except InvalidRequest:
            if name not in client.tables():  # otherwise another process was first
                raise
    return table


def hash_key(key: str) -> str:
    """Return a key of fixed length, whatever the original contains."""
    return sha256(key.encode("utf-8", "surrogatepass")).hexdigest()


def clamp_ttl(seconds: float) -> timedelta:
    """Return the nearest TTL that the store accepts."""
    return timedelta(milliseconds=min(max(seconds * 1000, TTL_MS_MIN), TTL_MS_MAX))
