"""The allow/deny matrix of every declared message, for users from anonymous to cluster admin."""

from typing import Any

import pytest
from clusters.guarded_cluster import N1, GuardedCluster, login
from samples.message_samples import KEY, SAMPLES

from dynamo.errors import ProtocolViolation
from dynamo.messages import topics  # noqa: F401 (declares every message)
from dynamo.messages.registry import SPECS
from dynamo.security.guard import AuthSession
from dynamo.security.principals import Credentials

GRANTS: dict[str, list[tuple[str, str, bytes]]] = {
    "no-grants": [],
    "other-table": [("admin", "session", b"")],
    "other-prefix": [("write", "cart", b"j"), ("write", "cart", b"kk")],
    "prefix-reader": [("read", "cart", b"k")],
    "prefix-writer": [("write", "cart", b"k")],
    "reader": [("read", "cart", b"")],
    "writer": [("write", "cart", b"")],
    "table-admin": [("admin", "cart", b"")],
    "global-prefix": [("write", "*", b"k")],
    "global-reader": [("read", "*", b"")],
    "global-writer": [("write", "*", b"")],
    "admin": [("admin", "*", b"")],
}
ADMINS = {"admin", "root"}
BACKUP = ADMINS | {"global-reader", "global-writer"}
WRITERS = ADMINS | {"prefix-writer", "writer", "table-admin", "global-prefix", "global-writer"}
READERS = WRITERS | {"prefix-reader", "reader", "global-reader"}
USERS = {*GRANTS, "root", "node"}
EVERYBODY = USERS | {"anonymous", "stranger"}

ALLOWED: dict[str, set[str]] = {
    "Put": WRITERS,
    "BatchPut": WRITERS,
    "Touch": WRITERS,
    "GetAndTouch": WRITERS,
    "StrongPut": WRITERS,
    "StrongPuts": WRITERS,
    "StrongIncrement": WRITERS,
    "StrongPop": WRITERS,
    "StrongExpire": WRITERS,
    "StrongTouch": WRITERS,
    "StrongPrepare": WRITERS,
    "TurnRequest": WRITERS,
    "TurnUpdate": USERS,
    "OutcomeRequest": WRITERS,
    "Get": READERS,
    "BatchGet": READERS,
    "ReplicaGet": READERS,
    "ReplicaGets": READERS,
    "RegisterGets": READERS,
    "RepairRequest": READERS,
    "StrongCount": READERS,
    "StrongGet": READERS,
    "StrongVersions": READERS,
    "AcceptorStateRequest": READERS,
    "Query": READERS,
    "QueryKeys": READERS,
    "Watch": READERS | {"other-prefix"},
    "BeginSnapshot": BACKUP,
    "ReadSnapshot": BACKUP,
    "JoinSnapshot": BACKUP,
    "SurveySnapshot": BACKUP,
    "HashSnapshot": BACKUP,
    "FetchSnapshot": BACKUP,
    "SelectTables": BACKUP,
    "DigestsRequest": BACKUP,
    "ReadLog": BACKUP,
    "FollowLog": ADMINS,
    "MarkLog": ADMINS,
    "StopArchive": ADMINS,
    "ReportTables": ADMINS,
    "ReportTrial": ADMINS,
    "BeginRestore": ADMINS,
    "PutRestored": ADMINS,
    "OccupancyRequest": ADMINS,
    "RestoreAccess": USERS,
    "CompactRequest": ADMINS,
    "ConfigureLog": ADMINS,
    "AntiEntropyRequest": ADMINS,
    "AdminRequest": ADMINS,
    "PolicyCommand": ADMINS,
    "PolicyQuery": ADMINS,
    "PolicyExport": ADMINS,
    "PolicyImport": ADMINS,
    "SigningKeyRequest": ADMINS,
    "DenialReport": ADMINS,
    "AuditRequest": ADMINS,
    "ClusterRequest": USERS,
    "TopologyRequest": USERS,
    "AnnounceNode": ADMINS | {"node"},
    "ConfirmEpoch": USERS,
    "RegionProbe": USERS,
    "FitnessProbe": USERS,
    "CatchUpWatch": USERS,
    "StatusRequest": USERS,
    "WhoAmI": USERS,
    "DiagnosticsRequest": USERS,
    "RegionalStatusRequest": USERS,
    "LoadRequest": USERS,
    "TransactionRequest": USERS,
    "ClientEpoch": EVERYBODY,
}
"""The allowed senders of each message about the item `k` of `cart`. Add new messages here."""

CLIENT_KINDS = [kind for kind, spec in SPECS.items() if spec.from_clients]


def name_of(kind: int) -> str:
    return SPECS[kind].message_type.__name__


def sample_of(kind: int) -> Any:
    """Return the kind's sample, addressed to the item `k` of `cart`."""
    sample = next(each for each in SAMPLES if each[0] == kind)
    if "until" in sample._fields:
        return sample._replace(after=KEY[:-1], until=KEY[:-1] + b"\x02")
    return sample._replace(table=1) if "table" in sample._fields else sample


@pytest.fixture(scope="module")
def cluster() -> GuardedCluster:
    cluster = GuardedCluster()
    for user, grants in GRANTS.items():
        cluster.add_user(user, *grants)
    return cluster


def connect(user: str) -> AuthSession:
    if user == "node":
        return AuthSession(Credentials(node="n9"))
    return login("" if user == "anonymous" else user)


def find_allowed(cluster: GuardedCluster, message: Any) -> set[str]:
    allowed = set()
    for user in EVERYBODY:
        accepted, refusals = cluster.guards[N1].admit(connect(user), [tuple(message)])
        assert len(refusals) == (not accepted and "id" in message._fields)
        if accepted:
            allowed.add(user)
    return allowed


@pytest.mark.parametrize("kind", CLIENT_KINDS, ids=name_of)
def test_each_client_message_is_allowed_to_exactly_these_users(
    cluster: GuardedCluster, kind: int
) -> None:
    assert SPECS[kind].permission is not None, "pass permission= to declare"
    assert name_of(kind) in ALLOWED, "list the message in ALLOWED"
    assert find_allowed(cluster, sample_of(kind)) == ALLOWED[name_of(kind)]


@pytest.mark.parametrize("kind", sorted(SPECS.keys() - CLIENT_KINDS), ids=name_of)
def test_no_client_may_send_any_other_message(cluster: GuardedCluster, kind: int) -> None:
    assert SPECS[kind].permission is None
    sample = tuple(next(each for each in SAMPLES if each[0] == kind))
    for user in ("anonymous", "admin", "root", "node"):
        with pytest.raises(ProtocolViolation, match="not allowed"):
            cluster.guards[N1].admit(connect(user), [sample])


@pytest.mark.parametrize(
    ("action", "fields", "allowed"),
    [
        ("create table", ("cart", {}), ADMINS | {"table-admin"}),
        ("alter table", ("cart", {}), ADMINS | {"table-admin"}),
        ("drop table", ("cart",), ADMINS | {"table-admin"}),
        ("create table", ("new", {}), ADMINS),
        ("drop table", ("*",), ADMINS),
        ("drop table", (), ADMINS),
        ("leave", ("cart",), ADMINS),
        ("force", ("cart",), ADMINS),
        ("members", ((), ("n1",)), ADMINS),
        ("finalize upgrade", (), ADMINS),
        ("join", ("n9",), ADMINS),
        ("join", ("n9", "", "", 1.0, "127.0.0.1", 7409), ADMINS | {"node"}),
    ],
)
def test_admin_commands(
    cluster: GuardedCluster, action: str, fields: tuple[object, ...], allowed: set[str]
) -> None:
    (kind,) = [kind for kind in CLIENT_KINDS if name_of(kind) == "AdminRequest"]
    assert find_allowed(cluster, sample_of(kind)._replace(action=action, fields=fields)) == allowed
