"""A Django cache backend on a strong table, so that `add` and `incr` are atomic.

An item is `[expiry in Unix seconds or None, pickle]`. The stored expiry lets `incr` keep it, and
allows timeouts below the store's shortest TTL.
"""

import pickle
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from pathlib import PurePath
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured

from dynamo.errors import ValueTooLarge
from dynamo.model.keep import KEEP
from dynamo.operations.overload import is_disk_full
from dynamo_client.django.tables import clamp_ttl, hash_key, open_table, recreating_table
from dynamo_client.sync import DynamoError, InvalidRequest, StrongItem, StrongTable

DEFAULT_TABLE = "django_cache"
READABLE_KEY_LENGTH = 250
"""Longer keys are hashed. 250 characters always fit the store's 1 KiB."""
BATCH_ITEMS = 100
CONTENTION_TIMEOUT_S = 5.0


class _Entry(NamedTuple):
    expires_at_s: float | None
    pickled: bytes

    @property
    def is_live(self) -> bool:
        return self.expires_at_s is None or self.expires_at_s > time.time()

    @property
    def ttl(self) -> timedelta | str:
        return "never" if self.expires_at_s is None else clamp_ttl(self.expires_at_s - time.time())


class DynamoCache(BaseCache):  # type: ignore[misc]
    """`LOCATION` is a connection URL or a directory; `OPTIONS` may name a `TABLE`."""

    def __init__(self, location: str | PurePath | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        if not location:
            raise ImproperlyConfigured(
                "set the cache's LOCATION, such as 'dynamo://127.0.0.1:7400'"
            )
        self._url = location if isinstance(location, str | PurePath) else ",".join(location)
        self._table_name = params.get("OPTIONS", {}).get("TABLE", DEFAULT_TABLE)

    @recreating_table
    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        entry = _read_entry(self._table.get(self._build_key(key, version)))
        return default if entry is None else pickle.loads(entry.pickled)

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        return self._get_all(list(keys), version)

    @recreating_table
    def _get_all(self, wanted: list[str], version: int | None) -> dict[str, Any]:
        found = {}
        for start in range(0, len(wanted), BATCH_ITEMS):
            batch = wanted[start : start + BATCH_ITEMS]
            items = self._table.batch_get([self._build_key(key, version) for key in batch])
            for key, item in zip(batch, items, strict=True):
                if isinstance(item, DynamoError):  # for example, the batch was too large
                    item = self._table.get(self._build_key(key, version))
                if entry := _read_entry(item):
                    found[key] = pickle.loads(entry.pickled)
        return found

    @recreating_table
    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        """Store a value. If it does not fit, delete the outdated one and raise the refusal."""
        stored_key, entry = self._build_key(key, version), self._build_entry(value, timeout)
        try:
            self._table.put(stored_key, list(entry), ttl=entry.ttl)
        except DynamoError as error:
            if _does_not_fit(error):
                self._table.delete(stored_key)
            raise

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        """Store all values that fit, and return the other keys, which then have no value."""
        failed = []
        for key, value in data.items():
            try:
                self.set(key, value, timeout, version)
            except DynamoError as error:
                if not _does_not_fit(error):
                    raise
                failed.append(key)
        return failed

    async def aset_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        new = self._build_entry(value, timeout)
        return self._change(key, version, lambda old: None if old else new, new.ttl) is not None

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        expires_at_s = self.get_backend_timeout(timeout)
        ttl = _Entry(expires_at_s, b"").ttl
        touched = self._change(
            key, version, lambda old: old and _Entry(expires_at_s, old.pickled), ttl
        )
        return touched is not None

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        def increment(old: _Entry | None) -> _Entry | None:
            return old and old._replace(pickled=pickle.dumps(pickle.loads(old.pickled) + delta))

        try:
            entry = self._change(key, version, increment, "keep")
        except InvalidRequest:  # nodes before 0.4.0; the entry's own expiry still applies
            entry = self._change(key, version, increment, None)
        if entry is None:
            raise ValueError(f"Key '{key}' not found")
        return pickle.loads(entry.pickled)

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        """Unlike Django's default, which reads and then sets, this is atomic."""
        return await sync_to_async(self.incr)(key, delta, version)

    @recreating_table
    def delete(self, key: str, version: int | None = None) -> bool:
        stored_key = self._build_key(key, version)
        item = self._table.get(stored_key)
        if item.found:
            self._table.delete(stored_key)
        return _read_entry(item) is not None

    @recreating_table
    def clear(self) -> None:
        """Delete every item of the table, whatever its key prefix."""
        for entry in self._table.scan():
            self._table.delete(entry.key)

    @property
    def _table(self) -> StrongTable:
        return open_table(self._url, self._table_name)

    def _build_key(self, key: str, version: int | None) -> str:
        full: str = self.make_and_validate_key(key, version=version)
        return full if len(full) <= READABLE_KEY_LENGTH and full.isprintable() else hash_key(full)

    def _build_entry(self, value: Any, timeout: Any) -> _Entry:
        return _Entry(self.get_backend_timeout(timeout), pickle.dumps(value))

    @recreating_table
    def _change(
        self,
        key: str,
        version: int | None,
        change: Callable[[_Entry | None], _Entry | None],
        ttl: timedelta | str | None,
    ) -> _Entry | None:
        """Atomically store and return `change(live entry)`, unless that is None.

        `update` queues the threads of this process, which would otherwise conflict.
        """
        new: _Entry | None = None

        def apply(value: Any) -> Any:
            nonlocal new
            new = change(_parse_entry(value))
            return KEEP if new is None else list(new)

        table = self._table
        timeout_ms = max(CONTENTION_TIMEOUT_S * 1000, table._table._timeout_ms)
        table.update(self._build_key(key, version), apply, ttl=ttl, timeout_ms=timeout_ms)
        return new


def _does_not_fit(error: DynamoError) -> bool:
    return isinstance(error, ValueTooLarge) or is_disk_full(error)


def _read_entry(item: StrongItem) -> _Entry | None:
    return _parse_entry(item.get())


def _parse_entry(value: Any) -> _Entry | None:
    entry = None if value is None else _Entry(*value)
    return entry if entry and entry.is_live else None
