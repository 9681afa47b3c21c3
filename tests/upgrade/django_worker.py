"""A Django worker of any release: `django_worker.py URL NAME NAMES...` runs beside the others.

It checks what each worker has cached, and prints the results of its increments of one counter.
"""

import sys
from decimal import Decimal

from django.conf import settings

from dynamo_client.django.cache import DynamoCache

NUMBERS = [0, -1, 300, True, 2**63 - 1, -(2**63), 2**70, 1.5, Decimal("0.1")]
VALUES = [*NUMBERS, None, "text", b"\xc4\x0b\x8a\x08" * 5, {1, 2}]
INCREMENTS = 60


def list_entries(writer, reader, timeout):
    return {f"{writer}:{reader}:{timeout}:{at}": value for at, value in enumerate(VALUES)}


def main(url, me, *names):
    settings.configure()
    cache = DynamoCache(url, {})

    def meet(step):
        cache.set(f"{step}:{me}", True)
        while len(cache.get_many(f"{step}:{name}" for name in names)) < len(names):
            pass

    at = names.index(me)
    writer, reader = names[at - 1], names[(at + 1) % len(names)]
    for timeout in None, 3600, 0:
        assert not cache.set_many(list_entries(me, reader, timeout), timeout)
    meet("written")
    assert not cache.get_many(list_entries(writer, me, 0))
    for timeout in None, 3600:
        entries = list_entries(writer, me, timeout)
        assert repr(cache.get_many(entries)) == repr(entries)
        for key, number in zip(entries, NUMBERS, strict=False):
            assert not cache.add(key, "other")
            assert cache.incr(key) == number + 1
        assert cache.touch(next(iter(entries)), None)
        cache.delete_many(list(entries)[len(NUMBERS) :])
    meet("changed")
    for timeout in None, 3600:
        found = cache.get_many(list_entries(me, reader, timeout))
        assert [cache.decr(key) for key in found] == NUMBERS
    cache.add("hits", 0, 3600)
    meet("counting")
    print(*[cache.incr("hits") for _ in range(INCREMENTS)])


if __name__ == "__main__":
    main(*sys.argv[1:])
