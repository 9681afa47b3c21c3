"""Each admin command keeps the wire form that the releases send."""

import pytest
from msgpack import packb

from dynamo.messages.admin.codec import encode_command, parse_command, parse_if_valid
from dynamo.messages.admin.commands import (
    ADMIN_ACTIONS,
    AbortClusterRestore,
    AddRegion,
    AdminCommand,
    AlterTable,
    BeginClusterRestore,
    BeginTableRestore,
    CancelChange,
    CreateTable,
    DropTable,
    EndClusterRestore,
    EndTableRestore,
    EvictRegion,
    FinalizeUpgrade,
    ForceChange,
    InitRegion,
    JoinNode,
    LeaveNode,
    ListedNode,
    LoadClusterRestore,
    MarkRestored,
    NewNode,
    RemoveRegion,
    ReplaceNode,
    SetHosts,
    SetMembers,
    SetWeight,
    SetWorkers,
)
from dynamo.ring.hosts import Location

N4 = ("n4", "h", "z", 1.0, "127.0.0.1", 7404)
NODE = NewNode(*N4)
FORMS = [
    (JoinNode(NODE), "join", N4),
    (JoinNode(NODE, "eu"), "join", (*N4, "eu")),
    (JoinNode(NODE, "", 2), "join", (*N4, "", 2)),
    (ReplaceNode("n1", NODE), "replace", ("n1", *N4)),
    (ReplaceNode("n1", NODE, "eu"), "replace", ("n1", *N4, "eu")),
    (ReplaceNode("n1", NODE, "", 1), "replace", ("n1", *N4, "", 1)),
    (LeaveNode("n1"), "leave", ("n1",)),
    (SetWeight("n1", 0.5), "weight", ("n1", 0.5)),
    (SetWorkers("n1", 2), "workers", ("n1", 2)),
    (SetHosts(()), "hosts", ()),
    (
        SetHosts((Location("n1", "a"), Location("n2", "b", "z"))),
        "hosts",
        ("n1", "a", None, "n2", "b", "z"),
    ),
    (SetMembers((ListedNode(NODE, "eu"),), ("n1",)), "members", (((*N4, "eu", 0),), ("n1",))),
    (CancelChange(), "cancel", ()),
    (ForceChange(()), "force", ()),
    (ForceChange(("n1", "n2")), "force", ("n1", "n2")),
    (ForceChange(("n1",), ()), "force", ("n1", ())),
    (ForceChange((), (), ("n2",)), "force", ((), ("n2",))),
    (InitRegion("eu"), "init region", ("eu",)),
    (AddRegion("us", (NODE, NODE)), "add region", ("us", *N4, *N4)),
    (RemoveRegion("us"), "remove region", ("us",)),
    (EvictRegion("us", force=True, accepts_loss=False), "evict region", ("us", True, False)),
    (CreateTable("t", {"n": 3}), "create table", ("t", {"n": 3})),
    (AlterTable("t", {"ttl": None}), "alter table", ("t", {"ttl": None})),
    (DropTable("t"), "drop table", ("t",)),
    (DropTable("t", 7), "drop table", ("t", 7)),
    (MarkRestored(), "mark restored", ()),
    (MarkRestored(True), "mark restored", (True,)),
    (BeginClusterRestore(token="a", snapshot="s", began_ms=5), "begin restore", ("a", "s", 5)),
    (
        LoadClusterRestore("a", "s", 5, gap=9, tables=({"name": "t"},)),
        "load restore",
        ("a", "s", 5, 9, ({"name": "t"},)),
    ),
    (EndClusterRestore("a"), "end restore", ("a",)),
    (AbortClusterRestore("a"), "abort restore", ("a",)),
    (
        BeginTableRestore(("t",), token="a", snapshot="s", began_ms=5, is_new=True),
        "begin table restore",
        (("t",), "a", "s", 5, True),
    ),
    (EndTableRestore(("t", "i"), "a"), "end table restore", (("t", "i"), "a")),
    (FinalizeUpgrade(), "finalize upgrade", ()),
]
VALUES = [None, True, 0, -1, 2.5, "", "x", b"x", (), (1,), ("x",), ({},), {}, {1: 2}]


def test_every_action_has_a_form() -> None:
    assert {action for _, action, _ in FORMS} == set(ADMIN_ACTIONS)


@pytest.mark.parametrize(("command", "action", "fields"), FORMS)
def test_a_command_has_its_wire_form(command: AdminCommand, action: str, fields: tuple) -> None:
    assert parse_command(action, fields) == command
    assert packb(encode_command(command)) == packb((action, fields))


def test_a_join_with_one_worker_has_the_form_of_releases_without_workers() -> None:
    assert encode_command(JoinNode(NODE, workers=1)) == ("join", N4)


@pytest.mark.parametrize(("action", "fields"), [form[1:] for form in FORMS])
def test_altered_fields_are_refused_or_survive_a_round_trip(action: str, fields: tuple) -> None:
    for at in range(len(fields) + 1):
        for replacement in [(), *((value,) for value in VALUES)]:
            command = parse_if_valid(action, (*fields[:at], *replacement, *fields[at + 1 :]))
            assert command is None or parse_command(*encode_command(command)) == command
