"""`dynamo user`, `dynamo role` and `dynamo limit`."""

from collections.abc import Awaitable, Callable
from enum import StrEnum
from typing import Annotated, Any

import typer

from dynamo.codecs.json_view import format_value
from dynamo.errors import InvalidRequest
from dynamo.model.system_tables import CATALOG, is_internal
from dynamo.security.transactional import QUALIFIER, name_items
from dynamo_client.cli.application import app
from dynamo_client.cli.output import DONE, format_columns
from dynamo_client.cli.result import CommandResult
from dynamo_client.cli.runner import run
from dynamo_client.database import Database
from dynamo_client.security import Security, Unconfirmed

user = typer.Typer(help="Manage users and their access keys.", no_args_is_help=True)
role = typer.Typer(help="Manage roles and their grants.", no_args_is_help=True)
limit = typer.Typer(help="Manage rate limits of users and tables.", no_args_is_help=True)
app.add_typer(user, name="user")
app.add_typer(role, name="role")
app.add_typer(limit, name="limit")


class Level(StrEnum):
    READ = "read"
    WRITE = "write"
    ADMIN = "admin"


UserName = Annotated[str, typer.Argument(metavar="USER", help="The user's name.")]
RoleName = Annotated[str, typer.Argument(metavar="ROLE", help="The role's name.")]
Access = Annotated[Level, typer.Argument(help="Each level includes the ones before it.")]
Table = Annotated[str, typer.Argument(metavar="TABLE", help="A table of any kind, or '*' for all.")]
Prefix = Annotated[
    str, typer.Option(metavar="TEXT", help="Only partition keys that start with this.")
]
LimitedUser = Annotated[str | None, typer.Option("--user", metavar="USER", help="Of this user.")]
LimitedTable = Annotated[
    str | None, typer.Option("--table", metavar="TABLE", help="Of this table.")
]


@user.command(name="create")
def create_user(
    context: typer.Context,
    name: UserName,
    roles: Annotated[
        list[str] | None, typer.Option("--role", metavar="ROLE", help="A role; repeatable.")
    ] = None,
) -> None:
    """Create a user, who logs in with a certificate of that name or with an access key."""
    _change(context, f"created user {name}", lambda s: s.create_user(name, roles=roles or ()))


@user.command(name="drop")
def drop_user(context: typer.Context, name: UserName) -> None:
    """Remove a user. Its keys and certificates stop working."""
    _change(context, f"dropped user {name}", lambda s: s.drop_user(name))


@user.command()
def add_role(context: typer.Context, name: UserName, role: RoleName) -> None:
    """Give a user a role."""
    _change(context, f"{name} has role {role}", lambda s: s.add_role(name, role))


@user.command()
def remove_role(context: typer.Context, name: UserName, role: RoleName) -> None:
    """Take a role from a user."""
    _change(context, f"{name} no longer has role {role}", lambda s: s.remove_role(name, role))


@user.command()
def create_key(context: typer.Context, name: UserName) -> None:
    """Create an access key and print it as ID:SECRET. The secret is shown only once."""

    async def action(db: Database) -> CommandResult:
        key = await db.security.create_key(name)
        report = {"user": name, "id": key.id, "secret": key.secret, "access_key": key.reveal()}
        note = "Store this key now; it cannot be shown again. Use it as DYNAMO_ACCESS_KEY."
        return CommandResult(DONE, report, [key.reveal()], (note,))

    run(context, action)


@user.command()
def revoke_key(
    context: typer.Context,
    id: Annotated[str, typer.Argument(metavar="ID", help="As shown by `dynamo user list`.")],
) -> None:
    """Revoke an access key, also on open connections."""
    _change(context, f"revoked {id.partition(':')[0]}", lambda s: s.revoke_key(id))


@user.command(name="list")
def list_users(context: typer.Context) -> None:
    """List the users with their roles and key ids."""

    async def action(db: Database) -> CommandResult:
        policy = await db.security.describe()
        rows = [("user", "roles", "keys")]
        rows += [(name, "(security.admins)", "-") for name in policy["admins"]]
        rows += [
            (name, ",".join(each["roles"]) or "-", ",".join(k["id"] for k in each["keys"]) or "-")
            for name, each in policy["users"].items()
        ]
        report = {"admins": policy["admins"], "users": policy["users"]}
        hashed = tuple(
            f"key {key['id']} is from an unencrypted backup, so the DynamoDB API refuses it"
            for each in policy["users"].values()
            for key in each["keys"]
            if key.get("is_hashed")
        )
        return CommandResult(DONE, report, format_columns(rows), hashed + await _warn_if_open(db))

    run(context, action)


@user.command()
def whoami(context: typer.Context) -> None:
    """Show the user that these credentials belong to, and its grants."""

    async def action(db: Database) -> CommandResult:
        me = await db.security.whoami()
        grants = format_columns([_format_grant(grant) for grant in me["grants"]])
        return CommandResult(
            DONE, me, [me["user"] or "(anonymous)", *grants], await _warn_if_open(db)
        )

    run(context, action)


@role.command(name="create")
def create_role(context: typer.Context, name: RoleName) -> None:
    """Create a role without grants."""
    _change(context, f"created role {name}", lambda s: s.create_role(name))


@role.command(name="drop")
def drop_role(context: typer.Context, name: RoleName) -> None:
    """Remove a role, also from its users."""
    _change(context, f"dropped role {name}", lambda s: s.drop_role(name))


@role.command()
def grant(
    context: typer.Context, name: RoleName, access: Access, table: Table, prefix: Prefix = ""
) -> None:
    """Grant access to a table. Admin on '*' administers the cluster."""

    async def action(db: Database) -> CommandResult:
        unconfirmed = await db.security.grant(name, access.value, table, prefix=prefix)
        result = _report(f"granted {_describe(access, table, prefix)} to {name}", unconfirmed)
        return result if table == "*" else _note_missing_table(db, table, result)

    run(context, action)


@role.command()
def revoke(
    context: typer.Context, name: RoleName, access: Access, table: Table, prefix: Prefix = ""
) -> None:
    """Remove a grant, also on open connections."""
    done = f"revoked {_describe(access, table, prefix)} from {name}"
    _change(context, done, lambda s: s.revoke(name, access.value, table, prefix=prefix))


@role.command()
def convert(
    context: typer.Context,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only show the changes.")] = False,
) -> None:
    """Replace grants on internal `tx` tables with grants on the tables' own names.

    Afterwards, one user can no longer disturb the transactions of another.
    """

    async def action(db: Database) -> CommandResult:
        plans = await db.transactions.convert_grants(dry_run=dry_run)
        changes = [
            {"role": plan.role, "change": change, **each._asdict()}
            for plan in plans
            for change, grants in (("grant", plan.added), ("revoke", plan.removed))
            for each in grants
        ]
        rows: list[tuple[str, ...]] = [("role", "change", "access", "table", "prefix")]
        rows += [(each["role"], each["change"], *_format_grant(each)) for each in changes]
        report = {"changed": bool(plans) and not dry_run, "changes": changes}
        if not plans:
            return CommandResult(DONE, report, ["no role has a grant on a `tx` table"])
        notes = ("tokens from before the conversion do not prevent a repeated commit after it",)
        return CommandResult(DONE, report, format_columns(rows), notes)

    run(context, action)


@role.command(name="list")
def list_roles(context: typer.Context) -> None:
    """List the roles with their grants."""

    async def action(db: Database) -> CommandResult:
        roles = (await db.security.describe())["roles"]
        rows: list[tuple[str, ...]] = [("role", "access", "table", "prefix")]
        for name, grants in roles.items():
            rows += [(name, *_format_grant(each)) for each in grants] or [(name, "-", "-", "")]
        return CommandResult(DONE, {"roles": roles}, format_columns(rows))

    run(context, action)


@limit.command(name="set")
def set_limit(
    context: typer.Context,
    per_second: Annotated[int, typer.Argument(min=1, help="Items per second on each node.")],
    user: LimitedUser = None,
    table: LimitedTable = None,
) -> None:
    """Limit the rate of a user or a table."""
    done = f"limited {user or table} to {per_second} items per second and node"

    async def action(db: Database) -> CommandResult:
        result = _report(done, await _set_limit(db.security, user, table, per_second))
        return result if table is None else _note_missing_table(db, table, result)

    run(context, action)


@limit.command(name="remove")
def remove_limit(
    context: typer.Context, user: LimitedUser = None, table: LimitedTable = None
) -> None:
    """Remove the rate limit of a user or a table."""
    _change(context, f"{user or table} has no limit", lambda s: _set_limit(s, user, table, None))


@limit.command(name="list")
def list_limits(context: typer.Context) -> None:
    """List the rate limits."""

    async def action(db: Database) -> CommandResult:
        policy = await db.security.describe()
        users = {name: u["per_second"] for name, u in policy["users"].items() if u["per_second"]}
        rows = [("kind", "name", "per second and node")]
        rows += [("user", name, str(rate)) for name, rate in users.items()]
        rows += [("table", name, str(rate)) for name, rate in policy["table_limits"].items()]
        report = {"users": users, "tables": policy["table_limits"]}
        return CommandResult(DONE, report, format_columns(rows))

    run(context, action)


async def _set_limit(
    security: Security, user: str | None, table: str | None, per_second: int | None
) -> Unconfirmed:
    if user is not None and table is None:
        return await security.limit_user(user, per_second)
    if table is not None and user is None:
        return await security.limit_table(table, per_second)
    raise InvalidRequest("a limit is for one user or one table; pass either --user or --table")


def _change(
    context: typer.Context, done: str, change: Callable[[Security], Awaitable[Unconfirmed]]
) -> None:
    async def action(db: Database) -> CommandResult:
        return _report(done, await change(db.security))

    run(context, action)


def _report(done: str, unconfirmed: Unconfirmed) -> CommandResult:
    notes = tuple(
        f"{node} has not confirmed; it catches up on reconnecting" for node in unconfirmed
    )
    return CommandResult(DONE, {"changed": True, "unconfirmed": unconfirmed}, [done], notes)


def _note_missing_table(db: Database, table: str, result: CommandResult) -> CommandResult:
    """Grants and limits may precede their table, so a typo is not an error."""
    tables, name = db.view().by_name, table.removeprefix(QUALIFIER)
    if table in tables and name_items(name) in tables:
        note = f"{table} means the plain table; the transactional one is {QUALIFIER}{table}"
        return result._replace(notes=(*result.notes, note))
    if table in tables and is_internal(table) and CATALOG in tables:
        note = f"{table} is an internal table; name the transactional table itself instead"
        return result._replace(notes=(*result.notes, note))
    if table in tables or name_items(name) in tables:
        return result
    return result._replace(notes=(*result.notes, f"there is no table {table} yet"))


async def read_authorization_modes(db: Database) -> dict[str, str]:
    """Return `security.authorization` of each reachable node."""
    nodes = (await db.status())["nodes"]
    return {
        name: node.get("authorization", {}).get("mode", "disabled")
        for name, node in nodes.items()
        if node["state"] != "unreachable"
    }


async def _warn_if_open(db: Database) -> tuple[str, ...]:
    modes = await read_authorization_modes(db)
    return tuple(
        f"{name} does not enforce roles: security.authorization is {mode}"
        for name, mode in modes.items()
        if mode != "required"
    )


def _describe(access: Level, table: str, prefix: str) -> str:
    return f"{access} on {table}" + (f" with prefix {prefix!r}" if prefix else "")


def _format_grant(grant: dict[str, Any]) -> tuple[str, str, str]:
    return grant["access"], grant["table"], format_value(grant["prefix"])
