"""The cases of users, roles, keys and limits, and of the nodes' logs."""

from dynamo.security.policy import EMPTY_POLICY, User
from dynamo_client.backups.users import restore_users
from scenarios.late_attempts.schedule import Case, Site, Step


def _call(method: str, *arguments: object) -> Step:
    return lambda s: getattr(s.db.security, method)(*arguments)


async def _revoke_key(site: Site) -> None:
    (key,) = (await site.db.security.describe())["users"]["alice"]["keys"]
    await site.db.security.revoke_key(key["id"])


async def _import_user(site: Site) -> None:
    await restore_users(site.db, EMPTY_POLICY.changed("a", [User("alice")], []).encoded, "backup")


def _set_log_level(level: str) -> Step:
    return lambda s: s.db.configure_log(level=level)


_USER, _NO_USER = _call("create_user", "alice"), _call("drop_user", "alice")
_ROLE, _NO_ROLE = _call("create_role", "shop"), _call("drop_role", "shop")
_ADD, _REMOVE = _call("add_role", "alice", "shop"), _call("remove_role", "alice", "shop")
_GRANT, _REVOKE = _call("grant", "shop", "write", "*"), _call("revoke", "shop", "write", "*")
_KEY = _call("create_key", "alice")
_DENIAL = _call("report_denials", [("alice", "127.0.0.1", "GetItem", "no grant")])

CASES = [
    Case("create user", _USER, {"drop": _NO_USER}),
    Case("drop user", _NO_USER, {"create": _USER}, [_USER]),
    Case("create role", _ROLE, {"drop": _NO_ROLE}),
    Case("drop role", _NO_ROLE, {"create": _ROLE}, [_ROLE]),
    Case("add role", _ADD, {"remove": _REMOVE, "drop user": _NO_USER}, [_USER, _ROLE]),
    Case("remove role", _REMOVE, {"add": _ADD}, [_USER, _ROLE, _ADD]),
    Case("grant", _GRANT, {"revoke": _REVOKE, "drop role": _NO_ROLE}, [_ROLE]),
    Case("revoke", _REVOKE, {"grant": _GRANT}, [_ROLE, _GRANT]),
    Case("create key", _KEY, {"revoke": _revoke_key, "drop user": _NO_USER}, [_USER]),
    Case("revoke key", _revoke_key, {"create": _KEY}, [_USER, _KEY]),
    Case(
        "limit user",
        _call("limit_user", "alice", 1),
        {"lift": _call("limit_user", "alice", None)},
        [_USER],
    ),
    Case("limit table", _call("limit_table", "t", 1), {"lift": _call("limit_table", "t", None)}),
    Case("PolicyImport", _import_user, {"drop": _NO_USER}),
    Case("DenialReport", _DENIAL, {"none": Site.settle}),
    Case(
        "ConfigureLog", _set_log_level("debug"), {"reset": _set_log_level("info")}, is_per_node=True
    ),
]
