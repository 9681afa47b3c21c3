"""The cases of commands that change members, regions and the protocol version."""

from dataclasses import replace

from dynamo.protocol import PROTOCOL_MAX
from scenarios.late_attempts.schedule import FIVE, Case, Site, Step

SPARE = FIVE._replace(spares=1)
REGIONS = FIVE._replace(
    nodes=6, regions=("eu", "us"), tables=(replace(FIVE.tables[0], regions=(("eu", 3),)),)
)
_N5, _N6 = (("n5", "n5", "", 1.0, "127.0.0.1", 7404), ("n6", "n6", "", 1.0, "127.0.0.1", 7405))


def _change(action: str, *fields: object) -> Step:
    async def step(site: Site) -> None:
        response = await site.db.change_members(action, *fields)
        assert response.verdict == "won", response.text
        await site.settle()

    return step


def _kill(node: str) -> Step:
    async def step(site: Site) -> None:
        site.simulation.cluster.machines[node].die()
        await site.simulation.passing(FIVE.timing.idle_timeout_ms)

    return step


async def _create_table(site: Site) -> None:
    await site.db.create_table("t")


def _build(action: str, fields: tuple, undo: Step, *setup: Step, shape=FIVE) -> Case:
    return Case(
        action, _change(action, *fields), {"undo": undo}, setup, shape=shape, needs_all=True
    )


_STAYING = [(f"n{at + 1}", "", "", 1.0, "127.0.0.1", 7400 + at) for at in range(4)]
_JOIN = _change("join", *_N6)
_INIT, _ADD = _change("init region", "eu"), _change("add region", "us", *_N6)
_NEW_TABLE = {"create table": _create_table}

CASES = [
    _build("join", _N6, _change("leave", "n6"), shape=SPARE),
    _build("leave", ("n5",), _change("join", *_N5)),
    _build("replace", ("n5", *_N6), _change("replace", "n6", *_N5), shape=SPARE),
    _build(
        "members",
        ((*_STAYING, _N6), ("n5",)),
        _change("members", (*_STAYING, _N5), ("n6",)),
        shape=SPARE,
    ),
    _build("weight", ("n5", 2.0), _change("weight", "n5", 1.0)),
    _build("workers", ("n5", 1), _change("workers", "n5", 2), shape=FIVE._replace(workers=2)),
    _build("hosts", ("n5", "other", None), _change("hosts", "n5", "n5", None)),
    Case("cancel", _change("cancel"), {"join": _JOIN}, [_kill("n6"), _JOIN], shape=SPARE),
    Case("force", _change("force", "n5"), _NEW_TABLE, [_kill("n5")]),
    Case("init region", _INIT, _NEW_TABLE),
    _build("add region", ("us", *_N6), _change("remove region", "us"), _INIT, shape=SPARE),
    _build("remove region", ("us",), _ADD, _INIT, _ADD, shape=SPARE),
    Case(
        "evict region",
        lambda s: s.db.evict_region("us"),
        _NEW_TABLE,
        [_INIT, _ADD, _kill("n6")],
        shape=SPARE,
    ),
    Case(
        "finalize upgrade",
        _change("finalize upgrade"),
        _NEW_TABLE,
        protocol=PROTOCOL_MAX - 1,
        needs_all=True,
    ),
]
