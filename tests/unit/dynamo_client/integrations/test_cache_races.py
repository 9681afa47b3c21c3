"""Concurrent calls on one key of the Django cache, or of a blocking mapping."""

from concurrent.futures import ThreadPoolExecutor
from threading import Barrier

import pytest

from dynamo_client.django.cache import DEFAULT_TABLE, DynamoCache
from dynamo_client.django.tables import get_client
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]
THREADS, TIMEOUT_S = 6, 20


@pytest.fixture(scope="module")
def url():
    with ThreadedCluster(nodes=1) as cluster:
        url = f"dynamo://{cluster.seeds}?timeout_ms=60000&connect_timeout_ms=60000"
        with get_client(url):
            yield url


def race(call, key):
    barrier = Barrier(THREADS, timeout=TIMEOUT_S)

    def run():
        barrier.wait()
        return call(key)

    with ThreadPoolExecutor(THREADS) as pool:
        return [pool.submit(run) for _ in range(THREADS)]


def test_only_one_delete_reports_the_key(url):
    cache, view = DynamoCache(url, {}), get_client(url).mapping("tokens")
    for key in "abc":
        cache.set(key, 1)
        assert sum(each.result() for each in race(cache.delete, key)) == 1
        view[key] = None
        errors = [each.exception() for each in race(view.__delitem__, key)]
        assert [type(error) for error in errors if error] == [KeyError] * (THREADS - 1)


def test_adding_an_existing_key_does_not_queue_behind_an_update(url):
    cache = DynamoCache(url, {})
    cache.set("hits", 1)
    with ThreadPoolExecutor(1) as pool:

        def add_meanwhile(entry):
            assert pool.submit(cache.add, "hits", 0).result(TIMEOUT_S) is False
            return entry

        get_client(url).strong(DEFAULT_TABLE).update(cache.make_key("hits"), add_meanwhile)
