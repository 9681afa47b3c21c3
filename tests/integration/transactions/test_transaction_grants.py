"""Transactional tables for users who are not admins."""

import pytest
from clusters.secure_cluster import secure_cluster

from dynamo_client import Action, Index, PermissionDenied

pytestmark = [pytest.mark.integration, pytest.mark.slow]


async def test_grants_cover_one_table_and_no_other() -> None:
    async with secure_cluster() as cluster:
        root = cluster.root.transactions
        keys = {user: await cluster.add_user(user) for user in ("owner", "writer", "reader")}
        for user, access in (("owner", "admin"), ("writer", "write"), ("reader", "read")):
            for name in ("a", "b"):
                await root.grant(user, name, access)
        private = await root.create_table("a2", change_log=True)
        async with (
            cluster.connect(keys["owner"]) as owner,
            cluster.connect(keys["writer"]) as writer,
            cluster.connect(keys["reader"]) as reader,
        ):
            for name in ("a", "b"):
                info = await owner.transactions.create_table(
                    name, indexes=[Index("i", "f")], change_log=True
                )
            tx = writer.transactions
            await tx.write(
                [Action(tx.table(n), "k", lambda _: {"f": "x"}) for n in "ab"], token="t"
            )
            await tx.flush()
            with pytest.raises(PermissionDenied):
                await tx.drop_table("a")

            tx, log = reader.transactions, info.logs[0]
            assert await tx.read([(tx.table(name), "k") for name in "ab"]) == [{"f": "x"}] * 2
            assert [each.key async for each in tx.table("b").query_index("i", "x")] == [b"k"]
            assert sum([len((await tx.read_log(log, at)).records) for at in range(log.shards)]) == 1
            for request in (
                tx.table("a").put("k", 1),
                tx.table("a2").get("k"),
                tx.read_log(private.logs[0], 0),
                owner.transactions.drop_table("a2"),
                owner.transactions.create_table("c"),
            ):
                with pytest.raises(PermissionDenied):
                    await request
            await owner.transactions.drop_table("a")
        assert await root.list_tables() == ["a2", "b"]
