"""Connection URLs."""

import pytest

from dynamo_client import JSON, InvalidRequest, Tls, connect
from dynamo_client._cluster.urls import find_url
from dynamo_node import LocalCluster

SECRET = "hunter2"
KEY = f"DK{'A' * 18}:dks_{SECRET * 5}x"


def test_hosts_and_options_are_read():
    url = find_url([" DYNAMO://a:1,[::1]:2,c/?timeout_ms=50&codec=json&reads=server "])
    assert url.seeds == "a:1,[::1]:2,c"
    assert url.options == {"timeout_ms": 50, "codec": JSON, "reads": "server"}
    assert find_url(["a:1", "b:2"]) is None


def test_an_access_key_is_decoded_and_kept_out_of_the_repr():
    url = find_url([f"dynamos://id:{SECRET}%3F+/@a:1"])
    assert (url.seeds, url.options) == ("a:1", {"access_key": f"id:{SECRET}?+/"})
    assert SECRET not in repr(url)


def test_the_scheme_selects_tls_but_never_downgrades(monkeypatch):
    monkeypatch.setenv("DYNAMO_TLS_CA", "env.crt")
    given = Tls("ca.crt", "a.crt", "a.key")
    assert find_url(["dynamo://a"]).select_tls(None) is False
    assert find_url(["dynamo://a"]).select_tls(given) == given
    assert find_url(["dynamos://a"]).select_tls(False) == Tls("env.crt")
    assert find_url(["dynamos://a?tls_cert=b%20c.crt"]).select_tls(given) == Tls(
        "ca.crt", "b c.crt"
    )


@pytest.mark.parametrize(
    ("seeds", "problem"),
    [
        ([f"redis://id:{SECRET}@a"], "not redis://"),
        ([f"id:{SECRET}@a"], "scheme or a key"),
        ([f"dynamo://id:{SECRET}@a"], "need TLS"),
        ([f"dynamos://id:{SECRET}@a"], "needs a CA"),
        ([f"dynamos://id:{SECRET}@a", "b"], "only seed"),
        ([f"dynamos://id:x?{SECRET}@a"], "unknown URL option"),
        ([KEY], "scheme or a key"),
        ([f"dynamos://{KEY}?tls_ca=ca.crt"], "misplaced"),
        ([f"dynamos://a?tls_ca=ca.crt&reads=client;key={KEY}"], "misplaced"),
        (["dynamo://a/cart"], "no path"),
        (["dynamo://a,dynamo://b"], "one scheme"),
        (["dynamo://"], "0 seeds"),
        (["dynamo://a?timeout=5"], "'timeout'"),
        (["dynamo://a?timeout_ms=soon"], "whole number"),
        (["dynamo://a?timeout_ms=1&timeout_ms=2"], "exactly one"),
        (["dynamo://a?codec=xml"], "msgpack"),
        (["dynamo://a?reads=any"], "'client' or 'server'"),
    ],
)
def test_a_bad_url_is_explained_without_its_secret(seeds, problem):
    with pytest.raises(InvalidRequest, match=problem) as raised:
        connect(*seeds)
    assert SECRET not in str(raised.value)


@pytest.mark.slow
async def test_a_url_reaches_a_secure_cluster():
    async with LocalCluster(1, secure=True) as cluster:
        files = f"tls_ca={cluster.tls.ca}&tls_cert={cluster.tls.cert}"
        async with connect(f"dynamos://{cluster.seeds}?{files}&codec=json") as database:
            cart = database.table("cart")
            await cart.put("a", [1])
            assert (cart.codec, (await cart.get("a")).value) == (JSON, [1])
            await database.security.create_user("alice")
            key = await database.security.create_key("alice")
        async with connect(
            f"dynamos://{key.id}:{key.secret}@{cluster.seeds}?tls_ca={cluster.tls.ca}"
        ) as database:
            assert (await database.security.whoami())["user"] == "alice"
