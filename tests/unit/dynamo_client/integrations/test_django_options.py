"""The cache's `OPTIONS`, and its behaviour during an outage."""

import os
import warnings

import pytest
from processes.cluster_process import until

from dynamo.errors import StorageFailed
from dynamo_client import IgnoredSetting, InvalidRequest, Unavailable
from dynamo_client.django import outages
from dynamo_client.django.cache import DynamoCache
from dynamo_client.django.tables import get_client
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]


def open_cache(url, **options):
    return DynamoCache(url, {"OPTIONS": options})


@pytest.mark.parametrize("name", ["CLIENT_CLASS", "MAX_ENTRIES", "table", "IGNORE_EXCEPTIONS"])
def test_an_option_without_effect_warns(name, tmp_path):
    with pytest.warns(IgnoredSetting, match=f"ignores [^;]*{name}"):
        open_cache(tmp_path, **{name: "False"})
    with warnings.catch_warnings(action="error"):
        open_cache(tmp_path, TABLE="pages", IGNORE_EXCEPTIONS=False)


@pytest.mark.parametrize(("nodes", "stopped"), [(2, ["n2"]), (1, ["n1"])])
async def test_only_the_first_call_of_an_outage_reaches_the_cluster(
    caplog, tmp_path, nodes, stopped
):
    with ThreadedCluster(nodes=nodes, path=tmp_path) as cluster:
        url = f"dynamo://{cluster.seeds}?timeout_ms=1000"
        with get_client(url):
            cache = open_cache(url, IGNORE_EXCEPTIONS=True)
            await until(lambda: not cache.set_many({"hits": 1}), "the cache works")
            for name in stopped:
                cluster.stop(name)
            caplog.clear()
            assert cache.get("hits", "miss") == "miss"
            cache = open_cache(url, IGNORE_EXCEPTIONS=True)  # as in Django's next request
            assert cache.get_or_set("page", "html") == "html"
            assert (cache.get_many(["hits"]), cache.set_many({"a": 1})) == ({}, ["a"])
            assert cache.add("a", 1) is cache.touch("hits") is cache.delete("hits") is False
            assert cache.set("a", 1) is cache.incr("hits") is None
            assert cache.delete_many(["hits"]) is cache.clear() is None
            assert [each.name for each in caplog.records].count("dynamo_client.django") == 1
            with pytest.raises(Unavailable):
                open_cache(url).get("hits")
            for name in stopped:
                cluster.start(name)
            await until(lambda: cache.get("hits") == 1, "the cache recovers")
            assert "skipped" in caplog.text


async def test_an_unusable_directory_is_an_outage(caplog, monkeypatch, tmp_path):
    monkeypatch.setattr(outages, "REOPEN_INTERVAL_S", 0.05)
    (tmp_path / "file").touch()
    location = tmp_path / "file" / "cache"
    cache = open_cache(location, IGNORE_EXCEPTIONS=True)
    assert (cache.get("page", "miss"), cache.set_many({"page": 1})) == ("miss", ["page"])
    assert caplog.text.count("Ignored a failed") == 1
    with pytest.raises(StorageFailed):
        open_cache(location).get("page")
    monkeypatch.setattr(outages, "IDLE_S", 0)
    await until(lambda: "1 were skipped" in caplog.text, "the probes end")


def test_mistakes_are_raised_and_an_oversized_value_is_no_outage(caplog):
    with (
        ThreadedCluster(nodes=1) as cluster,
        get_client(url := f"dynamo://{cluster.seeds}?timeout_ms=20000"),
    ):
        cache = open_cache(url, IGNORE_EXCEPTIONS=True)
        cache.set_many({"page": "old", "text": "a"})
        cache.set("page", os.urandom(1 << 20))
        assert "failed set" in caplog.text
        assert cache.get_many(["page", "text"]) == {"text": "a"}
        with pytest.raises(ValueError, match="not found"):
            cache.incr("page")
        with pytest.raises(TypeError):
            cache.incr("text")
        with pytest.raises(InvalidRequest):
            open_cache(url, TABLE="cart", IGNORE_EXCEPTIONS=True).get("page")
