"""What the audit logs record, their bounds, and the detection of tampering."""

from collections.abc import Callable

import pytest
from clusters.guarded_cluster import CLIENT, N1, GuardedCluster, login, make_key
from msgspec.structs import replace

from dynamo.errors import Code
from dynamo.messages.events import Received
from dynamo.messages.kv import RequestExpired, failure_of
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest
from dynamo.messages.security import (
    AUDIT_REQUEST,
    DENIAL_REPORT,
    POLICY_COMMAND,
    AuditRequest,
    DenialReport,
)
from dynamo.security.audit import log, service
from dynamo.security.audit.chain import (
    ACTIONS,
    DENIALS,
    AuditEntry,
    Head,
    decode_entry,
    encode_entry,
    hash_entry,
    verify_log,
)
from dynamo.storage.port import Engine


def fetch(cluster: GuardedCluster, name: str) -> tuple[dict[int, bytes], Head]:
    entries: dict[int, bytes] = {}
    while True:
        request = AuditRequest(AUDIT_REQUEST, 0, name, max(entries, default=0))
        page = cluster.request(login("root"), request)
        assert len(page.entries) <= service.PAGE_ENTRIES_MAX
        if not page.entries:
            return entries, Head(page.last, page.last_hash)
        entries.update(enumerate(page.entries, page.first))


def read(cluster: GuardedCluster, name: str) -> list[AuditEntry]:
    return [entry for entry in map(decode_entry, fetch(cluster, name)[0].values()) if entry]


def with_six_entries(nodes: int) -> GuardedCluster:
    cluster = GuardedCluster(nodes)
    for role in "abc":
        cluster.run("create role", role)
    return cluster


def stored_entry(store: Engine, number: int) -> bytes:
    return store.get_meta(f"audit actions {number}") or b""


def set_head(store: Engine, number: int) -> None:
    head = number.to_bytes(8) + hash_entry(stored_entry(store, number))
    store.put_meta("audit actions", head, None)


def edit(store: Engine) -> None:
    store.put_meta("audit actions 3", stored_entry(store, 3).replace(b"root", b"anna"), None)


def edit_last(store: Engine) -> None:
    store.put_meta("audit actions 6", stored_entry(store, 6).replace(b"root", b"anna"), None)


def remove_first(store: Engine) -> None:
    store.put_meta("audit actions 1", b"", None)


def swap(store: Engine) -> None:
    third, fourth = stored_entry(store, 3), stored_entry(store, 4)
    store.put_meta("audit actions 3", fourth, None)
    store.put_meta("audit actions 4", third, None)


def truncate(store: Engine) -> None:
    set_head(store, 4)


def erase(store: Engine) -> None:
    store.put_meta("audit actions", b"", None)


def rewrite(store: Engine) -> None:
    """Edit an entry, and repair the chain after it."""
    edit(store)
    for number in range(4, 7):
        entry = decode_entry(stored_entry(store, number))
        assert entry is not None
        entry = replace(entry, previous=hash_entry(stored_entry(store, number - 1)).hex())
        store.put_meta(f"audit actions {number}", encode_entry(entry), None)
    set_head(store, 6)


def test_actions_are_recorded_with_their_verdicts_and_without_secrets() -> None:
    cluster = GuardedCluster()
    alice = cluster.add_user("alice", ("admin", "cart", b""))
    cluster.run("create key", "alice", make_key().reveal())
    cluster.command("drop role", "typo")
    cluster.request(alice, AdminRequest(ADMIN_REQUEST, 0, "drop table", 0, ("cart",)))
    cluster.request(alice, AdminRequest(ADMIN_REQUEST, 0, "drop table", 0, ("session",)))
    entries = read(cluster, ACTIONS)[6:]
    assert [(entry.user, entry.action, entry.result) for entry in entries] == [
        ("root", "create key", "requested"),
        ("root", "create key", "done"),
        ("root", "drop role", "requested"),
        ("root", "drop role", "refused"),
        ("alice", "drop table", "requested"),
        ("alice", "drop table", "won"),
    ]
    assert make_key().id in entries[0].detail
    assert make_key().secret not in repr(entries)
    (denial,) = read(cluster, DENIALS)
    assert (denial.user, denial.action, denial.result) == ("alice", "drop table", "denied")
    assert "session" in denial.detail


def test_an_expired_command_is_recorded_as_refused() -> None:
    cluster, root = GuardedCluster(), login("root")
    accepted, _ = cluster.guards[N1].admit(root, [(POLICY_COMMAND, 9, "create role", ("a",), 1000)])
    cluster.feed(N1, Received(CLIENT, accepted, 1000))
    cluster.settle()
    assert isinstance(cluster.response(root, 9), RequestExpired)
    assert [entry.result for entry in read(cluster, ACTIONS)] == ["requested", "refused"]


def test_an_untouched_log_verifies_across_restarts() -> None:
    cluster = with_six_entries(3)
    _, anchor = fetch(cluster, ACTIONS)
    cluster.restart(N1)
    cluster.link_all()
    cluster.run("create role", "d")
    entries, head = fetch(cluster, ACTIONS)
    assert len(entries) == 8
    assert verify_log(entries, head, anchor) == []


@pytest.mark.parametrize("tamper", [edit, edit_last, remove_first, swap, truncate, erase, rewrite])
def test_tampering_with_one_disk_is_detected(tamper: Callable[[Engine], None]) -> None:
    cluster = with_six_entries(2)
    tamper(cluster.stores[N1])
    for role in "de":  # Neither new entries nor another restart hide it.
        cluster.restart(N1)
        cluster.link_all()
        cluster.run("create role", role)
        assert verify_log(*fetch(cluster, ACTIONS))


@pytest.mark.parametrize("tamper", [truncate, erase, rewrite])
def test_an_anchor_replaces_the_witnesses(tamper: Callable[[Engine], None]) -> None:
    cluster = with_six_entries(1)
    _, anchor = fetch(cluster, ACTIONS)
    tamper(cluster.stores[N1])
    cluster.restart(N1)
    assert verify_log(*fetch(cluster, ACTIONS)) == []
    assert verify_log(*fetch(cluster, ACTIONS), anchor)


def test_a_later_anchor_acknowledges_a_replaced_disk() -> None:
    cluster = with_six_entries(2)
    cluster.restart(N1, wipe=True)
    cluster.link_all()
    cluster.settle()
    entries, head = fetch(cluster, ACTIONS)
    (problem,) = verify_log(entries, head)
    assert "n2 witnessed an entry 6" in problem
    assert verify_log(entries, head, head) == []


def test_reported_denials_are_marked_and_bounded() -> None:
    cluster = GuardedCluster(1)
    rows = tuple((f"{number}" + "u" * 999, "a" * 999, "Scan", "c" * 999) for number in range(30))
    cluster.request(login("root"), DenialReport(DENIAL_REPORT, 0, rows, 5))
    cluster.elapse(service.WINDOW_MS)
    *entries, summary = read(cluster, DENIALS)
    assert [entry.action for entry in entries] == ["dynamodb Scan"] * service.DENIALS_PER_WINDOW
    assert max(len(encode_entry(entry)) for entry in entries) < 700
    assert summary.detail.startswith("15 more")


def test_a_node_without_authorization_refuses_reported_denials() -> None:
    cluster = GuardedCluster(1, mode="disabled")
    report = DenialReport(DENIAL_REPORT, 0, (("ann", "10.0.0.1:5000", "Scan", "forged"),), 5)
    response = cluster.request(login("anyone"), report)
    cluster.elapse(service.WINDOW_MS)
    assert not read(cluster, DENIALS)
    assert failure_of(response).code is Code.INVALID_REQUEST


def test_a_flood_of_denials_is_summarized_and_displaces_no_action(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(log, "ENTRIES_MAX", 30)
    monkeypatch.setattr(service, "PAGE_ENTRIES_MAX", 7)
    cluster = with_six_entries(1)
    for _ in range(3):
        for number in range(100):
            cluster.read(login(f"stranger{number // 2}"))
        cluster.elapse(service.WINDOW_MS)
    entries, head = fetch(cluster, DENIALS)
    assert (len(entries), head.number) == (30, 3 * (service.DENIALS_PER_WINDOW + 1))
    assert verify_log(entries, head) == []
    assert read(cluster, DENIALS)[-1].detail.startswith("80 more")
    assert len(read(cluster, ACTIONS)) == 6
