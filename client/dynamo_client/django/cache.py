"""A Django cache backend on a `TableMapping`, so that `add` and `incr` are atomic.

A value is `[expiry in Unix seconds or None, pickle]` in msgpack, which workers of every release can
read. The stored expiry allows timeouts below the store's shortest TTL. An integer has a pickle of
fixed width at a fixed offset, so that the nodes can increment it
(design/clients.md#mappings-and-the-django-cache).

An old worker's `incr` writes an ordinary pickle, which the next new worker converts back. `touch`
replaces the first ten bytes, the expiry, only if they encode a future time, so an expired entry
stays expired.
"""

import os
import pickle
import re
import time
import warnings
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import count
from math import inf
from pathlib import PurePath
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured
from msgspec import msgpack

from dynamo.errors import (
    DynamoError,
    StorageFailed,
    Unavailable,
    ValueTooLarge,
    reraise_interrupt,
)
from dynamo.messages.strong import Expire
from dynamo.model.update_results import KEEP
from dynamo.operations.overload import is_disk_full
from dynamo_client._requests.ttl import Ttl
from dynamo_client.codecs import decode_value
from dynamo_client.django.outages import CircuitBreaker
from dynamo_client.django.tables import CACHED_LOCATIONS, clamp_ttl, get_client, hash_key
from dynamo_client.sync import Client, Codec, IgnoredSetting, NotFound, TableMapping

DEFAULT_TABLE = "django_cache"
OPTIONS = ("IGNORE_EXCEPTIONS", "TABLE")
READABLE_KEY_LENGTH = 250
"""Longer keys are hashed. 250 characters always fit the store's 1 KiB."""
CONTENTION_TIMEOUT_S = 5.0
INCR_RESTARTS = 3

_UNREADABLE = re.compile(
    r"[\x00-\x1f\x7f-\xa0\xad\u0600-\u0605\u061c\u06dd\u070f\u0890\u0891\u08e2\u1680\u180e"
    r"\u2000-\u200f\u2028-\u202f\u205f-\u2064\u2066-\u206f\u3000\ud800-\uf8ff\ufeff\ufff9-\uffff"
    r"\U000110bd\U000110cd\U00013430-\U0001343f\U0001bca0-\U0001bca3\U0001d173-\U0001d17a"
    r"\U000e0001\U000e0020-\U000e007f\U000f0000-\U0010ffff]"
)
"""A key with a control, separator, surrogate or private character is hashed. The list must never
change, because all workers must agree on it; `str.isprintable` varies with Python's version."""

_INTEGER_HEADER = pickle.LONG1 + b"\x08"
_INTEGER_OFFSET = 10
"""After msgpack's array header and the expiry, a 64-bit float."""
_INTEGER_MARKER = b"\xc4\x0b" + _INTEGER_HEADER
"""It begins with msgpack's header for the pickle's 11 bytes."""


class _Entry(NamedTuple):
    expires_at_s: float | None
    pickled: bytes

    def is_live(self, now_s: float) -> bool:
        return self.expires_at_s is None or self.expires_at_s > now_s


class _Converted(Exception):
    """Another worker has stored a fixed-width integer, whose increments would starve an update."""


type _Entries = TableMapping[_Entry]

_CODEC: Codec[_Entry] = Codec("msgpack", msgpack.Encoder().encode, msgpack.Decoder(_Entry).decode)


class DynamoCache(BaseCache):  # type: ignore[misc]
    """`LOCATION` is a connection URL or a directory.

    `OPTIONS` may have `TABLE` and `IGNORE_EXCEPTIONS`. Any other warns with IgnoredSetting.
    """

    def __init__(self, location: str | PurePath | Sequence[str], params: dict[str, Any]) -> None:
        super().__init__(params)
        if not location:
            raise ImproperlyConfigured(
                "set the cache's LOCATION, such as 'dynamo://127.0.0.1:7400'"
            )
        options = params.get("OPTIONS", {})
        _warn_of_ignored(options)
        self._url = location if isinstance(location, str | PurePath) else ",".join(location)
        self._table_name = options.get("TABLE", DEFAULT_TABLE)
        self._ignores_exceptions = options.get("IGNORE_EXCEPTIONS") == 1

    def get(self, key: str, default: Any = None, version: int | None = None) -> Any:
        entry = self._call(_get, self._build_key(key, version))
        return pickle.loads(entry.pickled) if entry else default

    def get_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        names = {key: self._build_key(key, version) for key in keys}
        found = self._call(_get_many, names.values()) or {}
        return {
            key: pickle.loads(found[name].pickled) for key, name in names.items() if name in found
        }

    def set(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> None:
        """Store a value. If it does not fit, delete the outdated one and raise the refusal."""
        self._call(_set, self._build_key(key, version), _pickle(value), self._find_ttl_s(timeout))

    def set_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        """Store all values that fit, and return the other keys, which then have no value."""
        names = {key: self._build_key(key, version) for key in data}
        pickles = {names[key]: _pickle(value) for key, value in data.items()}
        failed = self._call(_set_many, pickles, self._find_ttl_s(timeout))
        return [key for key, name in names.items() if failed is None or name in failed]

    def add(
        self, key: str, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> bool:
        name = self._build_key(key, version)
        return bool(self._call(_add, name, _pickle(value), self._find_ttl_s(timeout)))

    def touch(self, key: str, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        return bool(self._call(_touch, self._build_key(key, version), self._find_ttl_s(timeout)))

    def incr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        try:
            return self._call(_incr, self._build_key(key, version), delta)
        except NotFound:
            raise ValueError(f"Key '{key}' not found") from None

    def delete(self, key: str, version: int | None = None) -> bool:
        return bool(self._call(_delete, self._build_key(key, version)))

    def delete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        self._call(_delete_many, [self._build_key(key, version) for key in keys])

    def clear(self) -> None:
        """Delete every entry of the table, whatever its key prefix."""
        self._call(_clear)

    # Django's own async methods make one call for each key, and its `aincr` is not atomic.

    async def aget_many(self, keys: Iterable[str], version: int | None = None) -> dict[str, Any]:
        return await sync_to_async(self.get_many)(keys, version)

    async def aset_many(
        self, data: Mapping[str, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[str]:
        return await sync_to_async(self.set_many)(data, timeout, version)

    async def adelete_many(self, keys: Iterable[str], version: int | None = None) -> None:
        await sync_to_async(self.delete_many)(keys, version)

    async def aincr(self, key: str, delta: int = 1, version: int | None = None) -> Any:
        return await sync_to_async(self.incr)(key, delta, version)

    def _call[T](self, operation: Callable[..., T], *arguments: Any) -> T | None:
        """Call an operation with the mapping and the cluster time, on which all workers agree.

        Return None if `IGNORE_EXCEPTIONS` hides a failure.
        """
        client, mapping, breaker = _open_cache(self._url, self._table_name)
        if not self._ignores_exceptions:
            return operation(mapping, client._confirm_time_ms() / 1000, *arguments)
        if breaker.skips_call():
            return None
        try:
            return operation(mapping, client._confirm_time_ms() / 1000, *arguments)
        except (Unavailable, StorageFailed, ValueTooLarge) as error:
            reraise_interrupt(error)
            breaker.record_failure(operation.__name__.lstrip("_"), error)
            return None

    def _build_key(self, key: str, version: int | None) -> str:
        full: str = self.make_and_validate_key(key, version=version)
        is_readable = len(full) <= READABLE_KEY_LENGTH and not _UNREADABLE.search(full)
        return full if is_readable else hash_key(full)

    def _find_ttl_s(self, timeout: Any) -> float:
        """Return infinity for never, because a stored None would shift an integer's offset."""
        expires_at_s = self.get_backend_timeout(timeout)
        return inf if expires_at_s is None else float(expires_at_s) - time.time()


@lru_cache(CACHED_LOCATIONS)
def _open_cache(url: str | PurePath, table: str) -> tuple[Client, _Entries, CircuitBreaker]:
    client = get_client(url)
    mapping = client.mapping(table, _CODEC)
    # Probes use random keys, so that the loss of a few partitions does not disable the whole cache.
    return client, mapping, CircuitBreaker(table, probe=lambda: mapping.get(os.urandom(8).hex()))


def _warn_of_ignored(options: Mapping[str, Any]) -> None:
    if unknown := ", ".join(str(name) for name in options if name not in OPTIONS):
        problem = f"DynamoCache ignores the OPTIONS {unknown}; it takes {' and '.join(OPTIONS)}"
        warnings.warn(problem, IgnoredSetting, stacklevel=3)
    if (flag := options.get("IGNORE_EXCEPTIONS")) not in (None, False, True):
        problem = f"DynamoCache ignores IGNORE_EXCEPTIONS={flag!r}; use True or False"
        warnings.warn(problem, IgnoredSetting, stacklevel=3)


def _pickle(value: Any) -> bytes:
    if type(value) is int and value.bit_length() < 64:
        return _INTEGER_HEADER + value.to_bytes(8, "little", signed=True) + pickle.STOP
    return pickle.dumps(value)


def _as_ttl(ttl_s: float) -> Ttl:
    return "never" if ttl_s == inf else clamp_ttl(ttl_s)


def _does_not_fit(error: DynamoError) -> bool:
    return isinstance(error, ValueTooLarge) or is_disk_full(error)


def _get(mapping: _Entries, now_s: float, key: str) -> _Entry | None:
    entry = mapping.get(key)
    return entry if entry and entry.is_live(now_s) else None


def _get_many(mapping: _Entries, now_s: float, keys: Iterable[str]) -> dict[str, _Entry]:
    return {key: entry for key, entry in mapping.get_many(keys).items() if entry.is_live(now_s)}


def _set(mapping: _Entries, now_s: float, key: str, pickled: bytes, ttl_s: float) -> None:
    try:
        mapping.set(key, _Entry(now_s + ttl_s, pickled), _as_ttl(ttl_s))
    except DynamoError as error:
        if _does_not_fit(error):
            mapping.delete(key)
        raise


def _set_many(mapping: _Entries, now_s: float, pickles: dict[str, bytes], ttl_s: float) -> set[str]:
    """Return the keys whose values did not fit. They are found by writing one at a time."""
    entries = {key: _Entry(now_s + ttl_s, pickled) for key, pickled in pickles.items()}
    try:
        mapping.set_many(entries, _as_ttl(ttl_s))
    except DynamoError as error:
        if not _does_not_fit(error):
            raise
    else:
        return set()
    if len(entries) == 1:
        mapping.delete_many(entries)
        return set(entries)
    return {key for key in pickles if _set_many(mapping, now_s, {key: pickles[key]}, ttl_s)}


def _add(mapping: _Entries, now_s: float, key: str, pickled: bytes, ttl_s: float) -> _Entry | None:
    """Unlike `TableMapping.add`, this replaces an expired entry that the store still has."""
    entry = _Entry(now_s + ttl_s, pickled)
    # Rate limiters call `add` before each `incr`. As updates, those reads would queue for turns.
    stored = mapping.get(key)
    if stored is None and mapping.add(key, entry, _as_ttl(ttl_s)):
        return entry
    if stored is not None and stored.is_live(now_s):
        return None
    return _change(mapping, now_s, key, lambda old: None if old else entry, _as_ttl(ttl_s))


def _touch(mapping: _Entries, now_s: float, key: str, ttl_s: float) -> bool:
    """The nodes replace the expiry of a live entry: positive floats sort like their bytes."""
    expires_at_s = now_s + ttl_s
    ttl = _as_ttl(ttl_s)
    expire = Expire(*map(_encode_header, (expires_at_s, now_s, inf)))
    if (found := mapping._expire(key, ttl, expire)) is not None:
        return found
    # The entry has expired, or an earlier release wrote it in another form.
    return bool(
        _change(mapping, now_s, key, lambda old: old and _Entry(expires_at_s, old.pickled), ttl)
    )


def _encode_header(expires_at_s: float) -> bytes:
    return _CODEC.encode(_Entry(expires_at_s, b""))[:_INTEGER_OFFSET]


def _delete(mapping: _Entries, now_s: float, key: str) -> bool:
    payload = mapping._remove(key)
    return payload is not None and decode_value(_CODEC, payload).is_live(now_s)


def _delete_many(mapping: _Entries, now_s: float, keys: Iterable[str]) -> None:
    mapping.delete_many(keys)


def _clear(mapping: _Entries, now_s: float) -> None:
    mapping.clear()


def _incr(
    mapping: _Entries, now_s: float, key: str, delta: Any, restarts: int = INCR_RESTARTS
) -> Any:
    """Return the sum. Raises NotFound."""
    applied = mapping._run_if_exists(
        lambda table: table._increment_field(key, delta, _INTEGER_OFFSET, _INTEGER_MARKER)
    )
    if applied is None:
        try:
            return _incr_by_update(mapping, now_s, key, delta, may_restart=restarts > 0)
        except _Converted:
            return _incr(mapping, now_s, key, delta, restarts - 1)
    number, payload = applied
    if payload is not None and not _CODEC.decode(payload).is_live(now_s):
        raise NotFound(key)
    return number


def _incr_by_update(
    mapping: _Entries, now_s: float, key: str, delta: Any, *, may_restart: bool
) -> Any:
    """Handle other numbers than 64-bit integers, and entries that earlier releases wrote."""
    attempts = count()

    def add(old: _Entry | None) -> _Entry | None:
        if next(attempts) and may_restart and old and old.pickled.startswith(_INTEGER_HEADER):
            raise _Converted
        return old and _Entry(old.expires_at_s or inf, _pickle(pickle.loads(old.pickled) + delta))

    entry = _change(mapping, now_s, key, add, "keep")
    if entry is None:
        raise NotFound(key)
    return pickle.loads(entry.pickled)


def _change(
    mapping: _Entries,
    now_s: float,
    key: str,
    change: Callable[[_Entry | None], _Entry | None],
    ttl: Ttl,
) -> _Entry | None:
    """Atomically store and return `change(live entry)`, unless that is None."""
    new: _Entry | None = None

    def apply(old: _Entry | None) -> Any:
        nonlocal new
        new = change(old if old and old.is_live(now_s) else None)
        return new or KEEP

    mapping._modify(key, apply, ttl, CONTENTION_TIMEOUT_S * 1000)
    return new
