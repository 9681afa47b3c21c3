"""The session engine and the cache backend, through Django's own middleware and cache API."""

import asyncio
import os
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import django
import pytest
from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, UpdateError
from django.core.cache import cache
from django.http import HttpResponse
from django.test import Client
from django.urls import path
from django.views.decorators.cache import cache_page

from dynamo_client import ValueTooLarge, sync
from dynamo_client.django import tables
from dynamo_client.django.cache import DynamoCache
from dynamo_client.django.sessions import SessionStore
from dynamo_node import ThreadedCluster

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patient_nodes")]
urlpatterns = []


def count_visits(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def log_out(request):
    request.session.flush()
    return HttpResponse()


@pytest.fixture(scope="module", autouse=True)
def url():
    with ThreadedCluster() as cluster:
        url = f"dynamo://{cluster.seeds}?timeout_ms=20000&connect_timeout_ms=20000"
        if not settings.configured:
            settings.configure(SECRET_KEY="test")
        backend = {"BACKEND": "dynamo_client.django.cache.DynamoCache", "LOCATION": url}
        with django.test.override_settings(
            ROOT_URLCONF=__name__,
            ALLOWED_HOSTS=["testserver"],
            MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
            SESSION_ENGINE="dynamo_client.django.sessions",
            DYNAMO_URL=url,
            CACHES={"default": backend},
        ):
            django.setup()
            clock = cache_page(60)(lambda request: HttpResponse(str(time.time_ns())))
            urlpatterns[:] = [path("", count_visits), path("out", log_out), path("clock", clock)]
            yield url
        tables.get_client(url).close()


def test_a_session_lasts_until_logout_and_its_cookie_is_not_stored(url):
    browser = Client()
    assert [browser.get("/").content for _ in range(2)] == [b"1", b"2"]
    cookie = browser.cookies["sessionid"].value
    with sync.connect(url) as database:
        stored = [entry.key for entry in database.strong("django_session").scan()]
    assert stored
    assert cookie.encode() not in stored
    browser.get("/out")
    browser.cookies["sessionid"] = cookie
    assert browser.get("/").content == b"1"
    assert browser.cookies["sessionid"].value != cookie


def test_an_oversized_cookie_starts_a_new_session():
    browser = Client()
    browser.cookies["sessionid"] = "x" * 4000
    assert browser.get("/").content == b"1"


def test_a_late_save_does_not_undo_a_logout():
    first = SessionStore()
    first["user"] = 1
    first.save()
    late = SessionStore(first.session_key)
    late["page"] = 2
    with pytest.raises(CreateError):
        SessionStore(first.session_key).save(must_create=True)
    first.flush()
    with pytest.raises(UpdateError):
        late.save()
    assert not late.exists(late.session_key)


def test_a_session_that_expired_in_the_past_is_gone():
    session = SessionStore()
    session["user"] = 1
    session.set_expiry(-10)
    session.save()
    assert SessionStore(session.session_key).load() == {}


def test_a_cached_view_is_rendered_once():
    assert Client().get("/clock").content == Client().get("/clock").content


def test_cache_operations():
    cache.set_many({"a": {1, 2}, "b": None})
    assert cache.get_many(["a", "b", "missing"]) == {"a": {1, 2}, "b": None}
    assert (cache.add("a", 0), cache.add("c", 0)) == (False, True)
    assert (cache.delete("c"), cache.delete("c")) == (True, False)
    assert cache.incr_version("a") == 2
    assert (cache.get("a"), cache.get("a", version=2)) == (None, {1, 2})
    with pytest.raises(ValueError, match="not found"):
        cache.incr("missing")
    cache.clear()
    assert not cache.has_key("b")


def test_incr_keeps_the_expiry_and_touch_changes_it(monkeypatch):
    cache.set_many({"counted": 1, "extended": 1, "shortened": 1}, 100)
    cache.set("instant", 1, 0)
    assert cache.incr("counted") == 2
    assert cache.touch("extended", None)
    assert cache.touch("shortened", 0)
    assert not cache.touch("instant")
    assert cache.get("shortened") is None
    monkeypatch.setattr("dynamo_client.sync.Client.time_ms", lambda _: (time.time() + 101) * 1000)
    assert cache.get_many(["counted", "extended"]) == {"extended": 1}
    assert cache.add("counted", 0)


def test_a_worker_with_a_wrong_clock_agrees_with_the_others(monkeypatch):
    assert cache.add("lock", "first", 100)
    with monkeypatch.context() as patch:
        wrong = SimpleNamespace(time=lambda: time.time() + 3600)
        patch.setattr("dynamo_client.django.cache.time", wrong)
        patch.setattr("django.core.cache.backends.base.time", wrong)
        assert not cache.add("lock", "second", 100)
        assert cache.get("lock") == "first"
        cache.set("instant", 1, 0)
    assert cache.get("instant") is None


def test_add_and_incr_are_atomic_across_threads(monkeypatch):
    monkeypatch.setattr("dynamo_client.django.cache.CONTENTION_TIMEOUT_S", 60.0)
    with ThreadPoolExecutor(4) as pool:
        assert sum(pool.map(lambda _: cache.add("hits", 0), range(8))) == 1
        assert sorted(pool.map(lambda _: cache.incr("hits"), range(20))) == list(range(1, 21))


def test_a_value_that_does_not_fit_leaves_no_outdated_one():
    huge = os.urandom(1 << 20)
    cache.set_many(dict.fromkeys(("single", "first", "last", "async"), "old"))
    with pytest.raises(ValueTooLarge):
        cache.set("single", huge)
    assert cache.set_many({"first": huge, "last": "new"}) == ["first"]
    assert asyncio.run(cache.aset_many({"async": huge})) == ["async"]
    assert cache.add("last", huge) is False
    with pytest.raises(ValueTooLarge):
        cache.add("single", huge)
    assert cache.get_many(["single", "first", "last", "async"]) == {"last": "new"}


def test_a_session_that_does_not_fit_is_refused_whole():
    session = SessionStore()
    session["user"] = "alice"
    session.save()
    session["huge"] = os.urandom(1 << 20).hex()
    with pytest.raises(ValueTooLarge):
        session.save()
    assert SessionStore(session.session_key).load() == {"user": "alice"}


def test_the_backends_create_their_tables_again_after_a_drop(url):
    for number in range(2):
        assert cache.add("dropped", number)
        assert Client().get("/").content == b"1"
        with sync.connect(url) as database:
            database.drop_table("django_cache")
            database.drop_table("django_session")


def test_touch_and_delete_need_no_conditional_write(monkeypatch):
    cache.set("touched", "value", None)
    monkeypatch.delattr("dynamo_client.strong.StrongTable._write")
    assert cache.touch("touched", 100)
    assert cache.get("touched") == "value"
    assert (cache.delete("touched"), cache.touch("touched")) == (True, False)


def test_a_miss_creates_no_table(url):
    unused = DynamoCache(url, {"OPTIONS": {"TABLE": "unused"}})
    assert not unused.touch("key")
    for delta in 1, 0.5:
        with pytest.raises(ValueError, match="not found"):
            unused.incr("key", delta)
    assert "unused" not in tables.get_client(url).tables()


@pytest.mark.parametrize("timeout", [None, 100])
def test_the_nodes_increment_integers(monkeypatch, timeout):
    cache.set("number", -1, timeout)
    cache.set("expired", 1, 0)
    assert cache.touch("number", timeout)
    monkeypatch.delattr("dynamo_client.django.cache._incr_by_update")
    assert cache.incr("number", 1 << 40) == cache.get("number") == (1 << 40) - 1
    with pytest.raises(ValueError, match="not found"):
        cache.incr("expired")


@pytest.mark.parametrize(
    ("start", "delta"), [(2**63 - 1, 1), (2**63, -1), (1, 2**70), (1, 0.5), (0.5, 1), (True, True)]
)
def test_incr_adds_any_numbers(start, delta):
    cache.set("sum", start)
    assert cache.incr("sum", delta) == start + delta
    assert cache.incr("sum", delta) == cache.get("sum") == start + 2 * delta


def test_bulk_calls_have_async_forms():
    assert asyncio.run(cache.aset_many({"kept": 1, "deleted": 2})) == []
    asyncio.run(cache.adelete_many(["deleted", "missing"]))
    assert asyncio.run(cache.aget_many(["kept", "deleted"])) == {"kept": 1}


@pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")
def test_stored_keys_do_not_depend_on_the_unicode_version(url):
    # Unicode 16 and 17 added the first two, and the third is still unassigned.
    readable = ["\U0001fae9", "\U0001faea", "\U00050000", "café 茶"]
    hashed = ["\n", "\xa0", "\u200d", "\ud800", "\ue000", "x" * 250]
    backend = DynamoCache(url, {"OPTIONS": {"TABLE": "unicode_keys"}})
    backend.set_many(dict.fromkeys(readable + hashed, 1))
    expected = {f":1:{key}" for key in readable} | {tables.hash_key(f":1:{key}") for key in hashed}
    assert set(tables.open_mapping(url, "unicode_keys")) == expected
