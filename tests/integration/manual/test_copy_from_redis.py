"""docs/examples/copy_from_redis.py, against a real redis-server."""

import shutil
import sys
from pathlib import Path

import pytest
from processes.cluster_process import Program, run, until
from redis import Redis

from dynamo.toolkit.process.ports import reserve_port
from dynamo_client import sync
from dynamo_node import ThreadedCluster

pytestmark = [
    pytest.mark.integration,
    pytest.mark.external,
    pytest.mark.long,
    pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server"),
]
RECIPE = str(Path(__file__).parents[3] / "docs/examples/copy_from_redis.py")


@pytest.fixture
async def redis_url(tmp_path):
    port = str(reserve_port())
    server = Program("redis-server", "--bind", "127.0.0.1", "--port", port, cwd=tmp_path)
    try:
        await until(lambda: "Ready to accept" in server.all_output(), "Redis serves")
        yield f"redis://127.0.0.1:{port}/0"
    finally:
        await server.stop(20)


async def test_keys_are_copied_with_their_ttls(redis_url):
    plain = {f"page:{number}": b"\xff%d" % number for number in range(1100)}
    plain |= {"zip": b"01234", "hits": 41, "wide": b"9" * 19, "empty": b""}
    with (
        Redis.from_url(redis_url) as source,
        ThreadedCluster(nodes=1) as cluster,
        sync.connect(cluster.seeds) as db,
    ):
        source.mset({**plain, b"\xff": 1, "huge": bytes(2 << 20)})
        source.hset("cart", "tea", 2)
        source.rpush("recent", "b", "a")
        source.zadd("scores", {"ann": 1})
        source.set("brief", 1, px=900)
        source.expire("hits", 3600)
        source.expire("cart", 7200)
        source.expire("zip", 9_999_999_999)
        command = sys.executable, RECIPE, redis_url, cluster.seeds, "copied"
        first, target = await run(*command, seconds=120), db.mapping("copied")
        assert first.status == 1
        assert {line.split()[0] for line in first.err} == {"b'huge'", "b'scores'", r"b'\xff'"}
        assert target == {**plain, "cart": {b"tea": b"2"}, "recent": [b"b", b"a"]}
        assert target.increment("hits") == 42
        assert target.expires_at("zip") is target.expires_at("empty") is None
        for key in "hits", "cart":
            assert abs(target.expires_at(key).timestamp() - source.expiretime(key)) < 60
        again = await run(*command, "hit*", seconds=120)
        assert (again.status, again.out, target["hits"]) == (0, ["1 existing"], 42)
