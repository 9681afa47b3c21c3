"""Export and erasure across every service that declares the RPCs of privacy.proto.

A durable timer is set before an account is marked as erased. It repeats the remaining steps, which
are idempotent, until every service has finished.
"""

import asyncio
from typing import Any

from dynamo_protos.shop import privacy_pb2
from dynamo_shop.domain.errors import InvalidPageToken, PeerFailed
from dynamo_shop.domain.ids import is_guest
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.runtime.transport.rpcs import find_peers_with, find_rpc
from dynamo_shop.services.user.accounts import Accounts
from dynamo_shop.services.user.logic import Account
from dynamo_shop.services.user.logins import Logins
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.deadline import Deadline

HOLDERS = tuple(find_peers_with("EraseUserData"))
"""The services that store personal data."""
RECHECK_MS = 120_000
"""Erasure runs again after this long, to catch what in-flight requests and events wrote."""
PENDING_MS = 3_600_000
ERASE_TIMEOUT_MS = 60_000
IDLE_GUEST_MS = 31 * 24 * 3_600_000
"""A guest without an order is erased after this long."""

_NO_STRIPE = ("PEER_MISSING", "UNIMPLEMENTED")
"""The payment service has personal data only with Stripe, so this peer is optional."""


class PrivacyRequests:
    def __init__(self, host: ServiceHost, accounts: Accounts, logins: Logins) -> None:
        self._accounts, self._logins = accounts, logins
        self._peers, self._wall_ms = host.peers, host.wall_ms
        self.timers = DurableTimers(host.tables.table(TIMERS.name), "erasure", host.wall_ms)

    async def export(
        self, user_id: str, page_token: str, deadline: Deadline
    ) -> privacy_pb2.UserData:
        """Return the account, then each service's pages. A token is `SERVICE/ITS_TOKEN`."""
        holder, _, token = page_token.partition("/")
        if not page_token:
            user = await self._accounts.read_profile(user_id, deadline)
            page = privacy_pb2.UserData(records=[build_user_record("account", user)])
        elif holder in HOLDERS:
            request = privacy_pb2.UserDataRequest(user_id=user_id, page_token=token)
            page = await self._call(holder, "ExportUserData", request, deadline)
        else:
            raise InvalidPageToken()
        if page.next_page_token:
            page.next_page_token = f"{holder}/{page.next_page_token}"
        else:
            page.next_page_token = next(
                (f"{each}/" for each in sorted(HOLDERS) if each > holder), ""
            )
        return page

    async def erase(self, user_id: str, deadline: Deadline) -> bool:
        """Erase a user and return whether any service has yet to finish."""
        await self.timers.set(user_id, self._wall_ms() + RECHECK_MS, deadline.left_ms())
        await self._accounts.update(user_id, lambda old: Account(old.email_hash), deadline)
        with after_first_write():
            return await self._finish(user_id, deadline)

    async def schedule_guest_erasure(self, user_id: str, deadline: Deadline) -> None:
        await self.timers.set(user_id, self._wall_ms() + IDLE_GUEST_MS, deadline.left_ms())

    async def on_timer(self, user_id: str, since_ms: int) -> int | None:
        deadline = Deadline(ERASE_TIMEOUT_MS)
        if is_guest(user_id) and await self._is_idle(user_id, deadline):
            await self.erase(user_id, deadline)
            return None
        if not await self._finish(user_id, deadline):
            return None
        now_ms = self._wall_ms()
        return now_ms + min(PENDING_MS, max(RECHECK_MS, now_ms - since_ms))

    async def _is_idle(self, user_id: str, deadline: Deadline) -> bool:
        account = await self._accounts.find(user_id, deadline)
        if account is None or account.is_erased:
            return False
        request = privacy_pb2.UserDataRequest(user_id=user_id)
        return not (await self._call("order", "ExportUserData", request, deadline)).records

    async def _finish(self, user_id: str, deadline: Deadline) -> bool:
        account = await self._accounts.find(user_id, deadline)
        if account is None or not account.is_erased:
            return False
        await self._logins.end_all(user_id, deadline)
        await self._accounts.release(user_id, account.email_hash, deadline)
        request = privacy_pb2.UserDataRequest(user_id=user_id)

        async def is_pending(holder: str) -> bool:
            try:
                return bool((await self._call(holder, "EraseUserData", request, deadline)).pending)
            except PeerFailed:
                return True

        return any(await asyncio.gather(*map(is_pending, HOLDERS)))

    async def _call(self, holder: str, method: str, request: object, deadline: Deadline) -> Any:
        stub = self._peers.stub(holder, find_rpc(f"{holder}.{method}").stub)
        with ignore_reasons(*_NO_STRIPE if holder == "payment" else ()):
            return await call_peer(getattr(stub, method), request, deadline.left_ms())
        return find_rpc(f"{holder}.{method}").response()
