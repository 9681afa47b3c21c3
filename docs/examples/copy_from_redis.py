"""Copy the strings, hashes and lists of one Redis database into a mapping, with their TTLs.

python copy_from_redis.py redis://127.0.0.1:6379/0 dynamo://127.0.0.1:7400 TABLE [PATTERN]
"""

import argparse
import re
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice

from redis import Redis

from dynamo_client.sync import KeyTooLarge, TableMapping, ValueTooLarge, connect

READS = {b"string": ("GET",), b"hash": ("HGETALL",), b"list": ("LRANGE", 0, -1)}
INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
NO_EXPIRY = -1
TTL_MS_MAX = 100 * 365 * 86_400_000
"""The store's longest TTL. Programs set longer ones to mean that a key never expires."""


def convert(value: object) -> object:
    """Turn what INCR would accept into an int, so that `increment` accepts it too."""
    if isinstance(value, bytes) and INTEGER.fullmatch(value) and -(2**63) <= int(value) < 2**63:
        return int(value)
    return value


def copy_key(source: Redis, target: TableMapping, key: bytes) -> str:
    """Copy one key, and return the outcome."""
    kind = source.type(key)
    if kind == b"none":
        return "expired"
    if kind not in READS:
        return report_failure(key, f"a {kind.decode()} has no plain value")
    command, *arguments = READS[kind]
    value, ttl_ms = source.pipeline().execute_command(command, key, *arguments).pttl(key).execute()
    if ttl_ms != NO_EXPIRY and ttl_ms < 1000:  # the shortest TTL would extend its life
        return "expired"
    ttl = "never" if ttl_ms == NO_EXPIRY or ttl_ms > TTL_MS_MAX else ttl_ms / 1000
    try:
        return "copied" if target.add(key.decode(), convert(value), ttl) else "existing"
    except (UnicodeDecodeError, KeyTooLarge, ValueTooLarge) as error:
        return report_failure(key, str(error))


def report_failure(key: bytes, reason: str) -> str:
    sys.stderr.write(f"{key!r} was not copied: {reason}\n")
    return "failed"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in "redis_url", "dynamo_url", "table":
        parser.add_argument(name)
    parser.add_argument("pattern", nargs="?", default="*")
    options, outcomes = parser.parse_args(), Counter[str]()
    with (
        Redis.from_url(options.redis_url, socket_timeout=30) as source,
        connect(options.dynamo_url, timeout_ms=30_000) as db,
        ThreadPoolExecutor(32) as pool,
    ):
        copy = partial(copy_key, source, db.mapping(options.table))
        keys = source.scan_iter(options.pattern, count=1000)
        while page := list(islice(keys, 1000)):
            outcomes.update(pool.map(copy, page))
    print(", ".join(f"{count} {name}" for name, count in sorted(outcomes.items())) or "no keys")
    return 1 if outcomes["failed"] else 0


if __name__ == "__main__":
    sys.exit(main())
