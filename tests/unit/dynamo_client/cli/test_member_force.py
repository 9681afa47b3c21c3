"""`dynamo member` warns of the data on the members that it gives up."""

from types import SimpleNamespace

import pytest
from clusters.membership_cluster import MembershipCluster

from dynamo.config import TableConfig
from dynamo.errors import InvalidRequest
from dynamo.messages.diagnostics import DIAGNOSTICS_REQUEST
from dynamo.protocol import PROTOCOL_MAX
from dynamo.ring.joint import Rings
from dynamo_client.cli.member_change import commit, force
from dynamo_client.cli.output import DONE, NOT_APPLIED

STATES = {"n1": "serving", "n2": "rebuilding", "n3": "rebuilding", "n4": "unreachable"}
QUARANTINED = {"n1": ["/n1/damaged-1"], "n2": ["/n2/damaged-1"], "n3": []}


class FakeDatabase:
    _timeout_ms = 1000

    def __init__(self, capsys: pytest.CaptureFixture[str]) -> None:
        self._capsys, self.printed_before_change = capsys, None
        self.tables = {}

    def view(self):
        return SimpleNamespace(ring=None, rings=Rings(self.ring()), tables=self.tables)

    def ring(self):
        return MembershipCluster(4).first.ring

    def target(self):
        return None

    async def active_protocol(self):
        return PROTOCOL_MAX

    async def status(self):
        common = {"ring_epoch": 1, "address": "127.0.0.1:1", "reason": "refused"}
        return {"nodes": {name: {"state": state, **common} for name, state in STATES.items()}}

    async def ask(self, node, kind, wanted, *body):
        if kind == DIAGNOSTICS_REQUEST:
            return SimpleNamespace(report={"vitals": {"quarantined": QUARANTINED[node]}})
        protocol = {"supported": PROTOCOL_MAX, "active": PROTOCOL_MAX}
        return SimpleNamespace(status={"state": STATES[node], "protocol": protocol})

    async def change_members(self, *fields, epoch, timeout_ms=None):
        self.printed_before_change = self._capsys.readouterr().err
        return SimpleNamespace(verdict="won", epoch=1001, text="forced")


@pytest.mark.slow
@pytest.mark.parametrize("yes", [False, True])
async def test_force_warns_of_quarantined_stores_before_it_takes_effect(yes, capsys, monkeypatch):
    async def fetch_topology(db):
        return MembershipCluster(4).first

    monkeypatch.setattr("dynamo_client.cli.force_preview.fetch_topology", fetch_topology)
    db = FakeDatabase(capsys)
    result = await force(db, ["n2", "n3", "n4"], yes)
    assert result.status == (DONE if yes else NOT_APPLIED)
    assert result.json["quarantined"] == {"n2": ["/n2/damaged-1"], "n3": [], "n4": None}
    *_, found, unchecked = db.printed_before_change.splitlines() if yes else result.lines
    assert all(part in found for part in ("/n2/damaged-1", "`dynamo-node recover`"))
    assert unchecked.startswith("n4 could not be checked")
    printed = db.printed_before_change.splitlines() if yes else result.lines
    assert any("lose every item" in loss for loss in result.json["losses"])
    assert {*result.json["losses"]} <= {*printed}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("epochs", "sizes", "attempts", "status"),
    [
        pytest.param([1, 2, 3, 3], [4] * 4, 3, DONE, id="two epochs come first"),
        pytest.param(range(1, 9), [4] * 8, 5, NOT_APPLIED, id="they keep coming"),
        pytest.param([1, 1001, 1001], [4] * 3, 1, NOT_APPLIED, id="another operator forces"),
        pytest.param([1, 2, 2], [4, 5, 5], 1, NOT_APPLIED, id="the losses change"),
    ],
)
async def test_force_is_repeated_after_another_epoch_only_with_the_same_effect(
    epochs, sizes, attempts, status, capsys, monkeypatch
):
    async def fetch_topology(db):
        first = MembershipCluster(sizes[len(planned)]).first
        return first._replace(ring=first.ring.at(epochs[len(planned)]))

    async def change_members(*fields, epoch, timeout_ms):
        planned.append(epoch)
        current = epochs[len(planned)]
        verdict = "won" if epoch == current else "refused"
        return SimpleNamespace(verdict=verdict, epoch=current, text="")

    monkeypatch.setattr("dynamo_client.cli.force_preview.fetch_topology", fetch_topology)
    monkeypatch.setattr("dynamo_client.cli.member_change.POLL_S", 0)
    db, planned = FakeDatabase(capsys), []
    db.change_members = change_members
    assert (await force(db, ["n2", "n3", "n4"], True)).status == status
    assert planned == [*epochs[:attempts]]


@pytest.mark.parametrize("action", ["leave", "replace"])
@pytest.mark.parametrize("node", ["n1", "n4"])
async def test_removing_an_unreachable_member_warns_beforehand(action, node, capsys):
    db = FakeDatabase(capsys)
    successor = ("n9", "", "", 1.0, "127.0.0.1", 7409) if action == "replace" else ()
    result = await commit(db, action, [node, *successor], 1, wait=False)
    assert result.status == DONE
    assert (f"{node} cannot hand over its data" in db.printed_before_change) == (node == "n4")


@pytest.mark.slow
async def test_removing_every_copy_of_a_write_needs_consent(capsys):
    db = FakeDatabase(capsys)
    db.tables = {1: TableConfig(name="clicks", id=1, n=3, r=1, w=1, conflict_rule="siblings")}
    with pytest.raises(InvalidRequest, match=r"clicks.*--yes"):
        await commit(db, "leave", ["n4"], 1, wait=False)
    assert db.printed_before_change is None
    assert (await commit(db, "leave", ["n1"], 1, wait=False)).status == DONE
    assert (await commit(db, "leave", ["n4"], 1, wait=False, accepts_loss=True)).status == DONE
