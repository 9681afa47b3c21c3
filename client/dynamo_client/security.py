"""Manage users, roles, access keys and rate limits, and read the audit log: `db.security`.

await db.security.create_role("shop")
await db.security.grant("shop", "write", "cart", prefix="eu/")
await db.security.create_user("alice", roles=["shop"])
key = await db.security.create_key("alice")      # connect(..., access_key=key.reveal())
"""

import asyncio
import secrets
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol

from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.messages.security import (
    AUDIT_PAGE,
    AUDIT_REQUEST,
    DENIAL_REPORT,
    POLICY_COMMAND,
    POLICY_QUERY,
    POLICY_RESPONSE,
    SIGNING_KEY_REQUEST,
    WHO_AM_I,
    AuditPage,
    PolicyResponse,
)
from dynamo.model.types import NodeId
from dynamo.security.access_keys import RANDOM_BYTES, AccessKey
from dynamo.security.audit.chain import LOGS, AuditEntry, Head, decode_entry, verify_log
from dynamo.util.builtin_types import is_integer
from dynamo.wire.frames import pack_message
from dynamo_client._cluster.peer import Peer
from dynamo_client._cluster.router import Router
from dynamo_client._requests.arguments import as_key, as_list

TIMEOUT_MS = 5000
"""Longer than a node waits for its peers to confirm a change."""
NEXT_NODE_S = 0.1
"""How long a read of the policy waits before it also asks another node, or asks all again."""

AccessLevel = Literal["read", "write", "admin"]
Unconfirmed = tuple[str, ...]
"""The members that do not have a change yet. They get it when they reconnect."""


class AuditReport(NamedTuple):
    """The result of verifying one log of one node."""

    node: str
    log: str
    entries: int
    anchor: str
    """Keep it outside the cluster, and pass it to a later verification."""
    witnesses: tuple[str, ...]
    """The members against whose memory the node has checked its logs since it started."""
    problems: list[str]


class NodeRequests(Protocol):
    """The part of `Database` that `Security` uses."""

    async def ask(
        self, node: NodeId, kind: int, wanted: int, *body: object, timeout_ms: float | None = None
    ) -> Any: ...


class Security:
    """All methods but `whoami` need admin on `*`, and raise AccessDenied otherwise.

    When a method that changes users, roles, keys or limits returns, the change is durable on a
    majority of the members, and on every connected member. The method raises InvalidRequest if the
    cluster refuses the change, and Unavailable if the cluster did not confirm it.
    """

    def __init__(self, database: NodeRequests, router: Router) -> None:
        self._database, self._router = database, router

    async def whoami(self) -> dict[str, Any]:
        """Return this connection's `user` (None if anonymous) and that user's `grants`.

        The result also has `authorization`, the node's `security.authorization` setting.
        """
        return await self._read(WHO_AM_I)

    async def describe(self) -> dict[str, Any]:
        """Return `users` with their roles and key ids, `roles`, `table_limits` and `admins`."""
        return await self._read(POLICY_QUERY)

    async def create_user(self, user: str, *, roles: Sequence[str] = ()) -> Unconfirmed:
        """Create a user, who logs in with a certificate of that name or with an access key.

        `user`: the user's name.
        `roles`: the names of the roles that the user starts with.
        """
        return await self._change(
            "create user", user, (roles,) if isinstance(roles, str) else tuple(roles)
        )

    async def drop_user(self, user: str) -> Unconfirmed:
        """Remove a user and its keys. Its certificates stop working too.

        `user`: the user's name.
        """
        return await self._change("drop user", user)

    async def add_role(self, user: str, role: str) -> Unconfirmed:
        """Give a user a role.

        `user`: the user's name.
        `role`: the role's name.
        """
        return await self._change("add role", user, role)

    async def remove_role(self, user: str, role: str) -> Unconfirmed:
        """Take a role from a user.

        `user`: the user's name.
        `role`: the role's name.
        """
        return await self._change("remove role", user, role)

    async def create_key(self, user: str) -> AccessKey:
        """Create an access key. The cluster never returns its secret again.

        `user`: the user who logs in with the key.
        """
        key = AccessKey.generate(secrets.token_bytes(RANDOM_BYTES))
        await self._change("create key", user, key.reveal())
        return key

    async def revoke_key(self, key: str | AccessKey) -> Unconfirmed:
        """Revoke an access key.

        `key`: the `AccessKey`, its id, or `ID:SECRET`.
        """
        id = key.id if isinstance(key, AccessKey) else str(key).partition(":")[0]
        return await self._change("revoke key", id)

    async def derive_signing_key(self, key_id: str, scope: str) -> dict[str, Any] | None:
        """Return what a gateway needs to verify an AWS Signature Version 4, without the secret.

        The result has the `signing_key`, and the `owner` of the access key with its `grants` and
        `per_second` limit. It is None for an unknown key.

        `key_id`: the id of the access key that signed the request.
        `scope`: the signature's `DATE/REGION/SERVICE`.
        """
        return await self._read(SIGNING_KEY_REQUEST, key_id, scope) or None

    async def report_denials(
        self, denials: Sequence[tuple[str, str, str, str]], *, omitted: int = 0
    ) -> None:
        """Add the requests that a gateway denied to an audit log.

        `denials`: a (user, address, operation, cause) for each request.
        `omitted`: the number of further denials that the gateway did not keep.
        """
        await self._ask_any(DENIAL_REPORT, tuple(denials), omitted)

    async def create_role(self, role: str) -> Unconfirmed:
        """Create a role without grants.

        `role`: the role's name.
        """
        return await self._change("create role", role)

    async def drop_role(self, role: str) -> Unconfirmed:
        """Remove a role, also from its users.

        `role`: the role's name.
        """
        return await self._change("drop role", role)

    async def grant(
        self, role: str, access: AccessLevel, table: str, *, prefix: str | bytes = b""
    ) -> Unconfirmed:
        """Give a role access to a table, which need not exist yet.

        `write` includes `read`, and `admin` includes both.

        `role`: the role's name.
        `access`: "read", "write" or "admin".
        `table`: the table's name, or `*` for all tables.
        `prefix`: what the partition keys must start with; empty for all keys.
        """
        return await self._change("grant", role, access, table, as_key(prefix))

    async def revoke(
        self, role: str, access: AccessLevel, table: str, *, prefix: str | bytes = b""
    ) -> Unconfirmed:
        """Remove the grant that was made with the same arguments.

        `role`: the role's name.
        `access`: "read", "write" or "admin".
        `table`: the table's name, or `*` for all tables.
        `prefix`: what the partition keys must start with; empty for all keys.
        """
        return await self._change("revoke", role, access, table, as_key(prefix))

    async def limit_user(self, user: str, per_second: int | None) -> Unconfirmed:
        """Limit the rate of a user's requests.

        `user`: the user's name.
        `per_second`: items per second on each node, at least 1; None removes the limit.
        """
        return await self._change("limit user", user, _encode_rate(per_second))

    async def limit_table(self, table: str, per_second: int | None) -> Unconfirmed:
        """Limit the rate of all requests to a table.

        `table`: the table's name.
        `per_second`: items per second on each node, at least 1; None removes the limit.
        """
        return await self._change("limit table", table, _encode_rate(per_second))

    async def read_audit(self, node: str, log: str, *, last: int | None = None) -> list[AuditEntry]:
        """Return the entries of one audit log, oldest first.

        `node`: the name of the member that keeps the log.
        `log`: "actions" or "denials".
        `last`: how many of the newest entries to return; None for all.
        """
        after = 0
        if last is not None:
            after = max((await self._read_page(node, log, 1 << 62)).last - last, 0)
        entries, _ = await self._read_log(node, log, after)
        return [entry for entry in map(decode_entry, entries.values()) if entry is not None]

    async def verify_audit(self, anchors: Iterable[str] = ()) -> list[AuditReport]:
        """Check the hash chains of all members' logs. An unreachable member is a problem.

        `anchors`: the `anchor` values from the reports of an earlier call. Each identifies an entry
          of one log, and the check fails if that log no longer contains the entry.
        """
        heads = dict(map(_parse_anchor, as_list("anchors", anchors)))
        members = dict.fromkeys((*self._router.view.rings.members, *(node for node, _ in heads)))
        # All at once: a region that is away would otherwise cost a timeout for each of its logs.
        checks = [self._verify(node, log, heads) for node in members for log in LOGS]
        return await asyncio.gather(*checks)

    async def _verify(
        self, node: str, log: str, anchors: Mapping[tuple[str, str], Head]
    ) -> AuditReport:
        try:
            entries, page = await self._read_log(node, log, 0)
        except Unavailable as error:
            return AuditReport(node, log, 0, "", (), [f"unreachable: {error}"])
        head = Head(page.last, page.last_hash)
        problems = verify_log(entries, head, anchors.get((node, log)))
        anchor = f"{node}/{log}/{head.number}/{head.hash.hex()}"
        return AuditReport(node, log, len(entries), anchor, page.witnesses, problems)

    async def _read_log(
        self, node: str, log: str, after: int
    ) -> tuple[dict[int, bytes], AuditPage]:
        """Return the entries by number, and the page that reached the head."""
        entries: dict[int, bytes] = {}
        while True:
            page = await self._read_page(node, log, after)
            entries.update(enumerate(page.entries, page.first))
            after = page.first + len(page.entries) - 1
            if after >= page.last or not page.entries:
                return entries, page

    async def _read_page(self, node: str, log: str, after: int) -> AuditPage:
        if log not in LOGS:
            raise InvalidRequest(f"no audit log is called {log!r}; use {' or '.join(LOGS)}")
        if node not in self._router.view.rings.members:
            raise Failure(Code.NOT_SERVING, f"{node} is not a member; see `dynamo status`").error()
        page: AuditPage = await self._ask(NodeId(node), AUDIT_REQUEST, AUDIT_PAGE, log, after)
        return page

    async def _change(self, action: str, *fields: object) -> Unconfirmed:
        try:
            pack_message(fields)
        except (TypeError, ValueError, OverflowError) as error:
            raise InvalidRequest(f"invalid arguments for `{action}`: {error}") from None
        try:
            response = await self._ask_any(POLICY_COMMAND, action, fields)
        except Unavailable as error:  # The command may have arrived.
            raise error.failure._replace(unknown=True).error() from None
        if response.verdict == "refused":
            raise InvalidRequest(response.text)
        if response.verdict != "done":
            raise Failure(
                Code.NOT_SERVING, response.text, unknown=response.verdict == "open"
            ).error()
        return tuple(response.result["unconfirmed"])

    async def _read(self, kind: int, *body: object) -> dict[str, Any]:
        """Return the first result of any node. One that is silent or just started is passed over.

        A gateway's requests all wait for such a read, so it must not depend on one node.
        """
        router = self._router
        error = router.explain_no_node().error()
        deadline_ms = router.calls.now_ms() + TIMEOUT_MS
        asked: dict[asyncio.Task[dict[str, Any]], NodeId] = {}
        failed: list[NodeId] = []

        def pick(excluded: list[NodeId]) -> Peer | None:
            return router.pick_any([*excluded, *asked.values(), *failed])

        try:
            while router.calls.now_ms() < deadline_ms:
                if (peer := await router.pick_fit(pick)) is not None:
                    asked[asyncio.create_task(self._read_from(peer.node, kind, body))] = peer.node
                elif not asked and not failed:
                    break
                else:
                    failed.clear()
                    if not asked:
                        await asyncio.sleep(NEXT_NODE_S)
                        continue
                done, _ = await asyncio.wait(
                    asked, timeout=NEXT_NODE_S, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    failed.append(asked.pop(task))
                    try:
                        return task.result()
                    except Unavailable as problem:
                        error = problem
            raise error
        finally:
            for task in asked:
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)

    async def _read_from(self, node: NodeId, kind: int, body: Sequence[object]) -> dict[str, Any]:
        response: PolicyResponse = await self._ask(node, kind, POLICY_RESPONSE, *body)
        if response.verdict != "done":
            raise Failure(Code.NOT_SERVING, response.text).error()
        return response.result

    async def _ask_any(self, kind: int, *body: object) -> PolicyResponse:
        """Ask the nodes in turn. An attempt fails only once its node can no longer start it."""
        router = self._router
        error = router.explain_no_node().error()
        deadline_ms = router.calls.now_ms() + TIMEOUT_MS
        tried: list[NodeId] = []
        while router.calls.now_ms() < deadline_ms:
            peer = await router.pick_fit(lambda excluded: router.pick_any([*excluded, *tried]))
            if peer is None:
                break
            try:
                response: PolicyResponse = await self._ask(peer.node, kind, POLICY_RESPONSE, *body)
            except Unavailable as problem:
                error = problem
                tried.append(peer.node)
                continue
            if tried and response.verdict == "refused":
                break  # perhaps only because an earlier attempt was applied
            return response
        raise error

    async def _ask(self, node: NodeId, kind: int, wanted: int, *body: object) -> Any:
        return await self._database.ask(node, kind, wanted, *body, timeout_ms=TIMEOUT_MS)


def _encode_rate(per_second: int | None) -> int:
    if per_second is not None and (not is_integer(per_second) or per_second < 1):
        raise InvalidRequest(f"per_second={per_second!r} must be a positive integer, or None")
    return per_second or 0


def _parse_anchor(text: str) -> tuple[tuple[str, str], Head]:
    try:
        node, log, number, hash = text.split("/")
        head = Head(int(number), bytes.fromhex(hash))
        if log in LOGS and head.number >= 0 and len(head.hash) == (32 if head.number else 0):
            return (node, log), head
    except ValueError:
        pass
    raise InvalidRequest(
        f"{text!r} is not an anchor; use a NODE/LOG/NUMBER/HASH that `dynamo audit verify` printed"
    )
