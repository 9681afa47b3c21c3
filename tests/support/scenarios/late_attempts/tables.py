"""The cases of table commands, and of the nodes' transaction service."""

from scenarios.late_attempts.members import REGIONS
from scenarios.late_attempts.schedule import Case, Site, Step


async def _create(site: Site) -> None:
    await site.db.create_table("t")


async def _drop(site: Site) -> None:
    await site.db.drop_table("t")


async def _recreate(site: Site) -> None:
    await _drop(site)
    await _create(site)


def _alter(ttl: str | None) -> Step:
    return lambda s: s.db.alter_table("t", ttl=ttl)


async def _create_tx(site: Site) -> None:
    await site.db.transactions.create_table("t")


async def _drop_tx(site: Site) -> None:
    await site.db.transactions.drop_table("t")


def _alter_tx(metadata: object) -> Step:
    return lambda s: s.db.transactions.alter_table(
        "t", lambda spec: spec._replace(metadata=metadata)
    )


def _move_tx(*regions: str) -> Step:
    return lambda s: s.db.transactions.move_table("t", dict.fromkeys(regions, 1), wait=False)


def _put(value: int) -> Step:
    return lambda s: s.db.transactions.table("t").put("k", value)


_WRITES = {"put": _put(1), "delete": lambda s: s.db.transactions.table("t").delete("k")}

CASES = [
    Case("create table", _create, {"drop": _drop}),
    Case("alter table", _alter("1m"), {"alter": _alter(None), "recreate": _recreate}, [_create]),
    Case("drop table", _drop, {"create": _create}, [_create]),
    Case("tx.Create", _create_tx, {"drop": _drop_tx}),
    Case("tx.Alter", _alter_tx("new"), {"alter": _alter_tx(None)}, [_create_tx]),
    Case("tx.Drop", _drop_tx, {"create": _create_tx}, [_create_tx]),
    Case(
        "tx.Move",
        _move_tx("us"),
        {"move": _move_tx("eu")},
        [_create_tx],
        shape=REGIONS,
        needs_all=True,
    ),
    Case("tx.Write", _put(2), _WRITES, [_create_tx, _put(1)]),
    Case("tx.Write", _put(2), _WRITES, [_create_tx, _put(1)], "regions", REGIONS),
    Case("StrongPut", _put(2), _WRITES, [_create_tx, _put(1)], "transactional"),
]
