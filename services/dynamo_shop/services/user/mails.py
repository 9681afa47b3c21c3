"""Send an account's emails, and read the links in them.

A request for a password reset only counts itself and sets a timer, whose handler looks the address
up. So neither the response nor its timing reveals whether the address has an account.
"""

import asyncio
import hashlib
from contextlib import suppress
from typing import Any

from dynamo_client import DynamoError
from dynamo_protos.shop import email_pb2, email_pb2_grpc
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, NotFound
from dynamo_shop.domain.templates import load_text_templates
from dynamo_shop.runtime.peers import call_peer, ignore_reasons, missing_peers_error
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.user.accounts import Accounts
from dynamo_shop.services.user.links import (
    HOUR_MS,
    LIFETIME_MS,
    Link,
    Purpose,
    decode_link,
    derive_stamp,
    encode_link,
    invalid_link,
)
from dynamo_shop.services.user.logic import Account, require_live
from dynamo_shop.services.user.passwords import ATTEMPTS
from dynamo_shop.store.timers import TIMERS, DurableTimers
from dynamo_shop.util.deadline import Deadline

PUBLIC_URL = "http://127.0.0.1:7910"
MAILS_PER_HOUR_MAX = 5
"""For each address, and for each account's changes of address."""
POLL_S, SEND_TIMEOUT_MS = 30.0, 20_000
"""A failed email, or one whose process has stopped, waits for the next poll."""

_TEMPLATES = load_text_templates("services/user/templates")


class AccountMails:
    def __init__(self, host: ServiceHost, accounts: Accounts, public_url: str) -> None:
        """Links start with `public_url`, never with a request's Host, which a client chooses."""
        self._accounts, self._url = accounts, public_url.rstrip("/")
        self._peers, self._wall_ms = host.peers, host.wall_ms
        self._mails = host.peers.stub("email", email_pb2_grpc.EmailServiceStub)
        self._counts = host.tables.strong(ATTEMPTS.name)
        self._timers = DurableTimers(host.tables.table(TIMERS.name), "account-mail", host.wall_ms)
        self._queued = asyncio.Event()

    async def queue(self, purpose: Purpose, email_hash: bytes, deadline: Deadline) -> None:
        """Send a link later if the address has an account. Raises FailedPrecondition."""
        id = f"{purpose}/{email_hash.hex()}"
        await self._admit(id, deadline)
        await self._timers.set(id, self._wall_ms(), deadline.left_ms())
        self._queued.set()

    async def send_change(
        self, user_id: str, account: Account, new_email: str, deadline: Deadline
    ) -> None:
        """Warn the current address, then send a link to the new one."""
        await self._admit(f"change/{user_id}", deadline)
        user, now_ms = await self._accounts.read_profile(user_id, deadline), self._wall_ms()
        with ignore_reasons("MAIL_REFUSED"):  # a closed mailbox is a reason for the change
            await self._send("change-notice", user.email, now_ms, deadline, new_email=new_email)
        await self._send_link(Purpose.CONFIRM, user_id, account, new_email, now_ms, deadline)

    async def read_link(
        self, purpose: Purpose, token: str, deadline: Deadline
    ) -> tuple[Link, Account]:
        """Return a token's content and its account. Raises FailedPrecondition."""
        user_id = token.partition(".")[0]
        try:
            account = require_live(await self._accounts.find(user_id, deadline))
        except InvalidArgument, NotFound:
            raise invalid_link() from None
        key = await self._accounts.fetch_key(user_id, deadline)
        link = decode_link(token, purpose, key, self._wall_ms())
        link.check(account)
        return link, account

    async def send_queued(self) -> None:
        """Run until cancelled."""
        while True:
            self._queued.clear()
            with suppress(DynamoError):
                await self._timers.fire_due(self._on_timer)
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    await self._queued.wait()

    async def _admit(self, key: str, deadline: Deadline) -> None:
        if missing := self._peers.missing("email"):
            raise missing_peers_error(missing)

        def count(value: Any) -> list[int]:
            (sent, since_ms), now_ms = value or (0, 0), self._wall_ms()
            if now_ms >= since_ms + HOUR_MS:
                return [1, now_ms]
            if sent >= MAILS_PER_HOUR_MAX:
                message = f"{sent} emails were requested within an hour; use one, or retry later"
                raise FailedPrecondition("MAIL_THROTTLED", message)
            return [sent + 1, since_ms]

        await self._counts.update(key, count, timeout_ms=deadline.left_ms())

    async def _on_timer(self, id: str, since_ms: int) -> None:
        name, _, email_hash = id.partition("/")
        purpose, deadline = Purpose(name), Deadline(SEND_TIMEOUT_MS)
        if self._wall_ms() >= since_ms + LIFETIME_MS[purpose]:
            return
        user_id, account = await self._accounts.find_owner(bytes.fromhex(email_hash), deadline)
        if account is not None:
            email = (await self._accounts.read_profile(user_id, deadline)).email
            with ignore_reasons("MAIL_REFUSED"):
                await self._send_link(purpose, user_id, account, email, since_ms, deadline)

    async def _send_link(
        self,
        purpose: Purpose,
        user_id: str,
        account: Account,
        to: str,
        at_ms: int,
        deadline: Deadline,
    ) -> None:
        link = Link(user_id, at_ms + LIFETIME_MS[purpose], derive_stamp(account), to)
        token = encode_link(link, purpose, await self._accounts.fetch_key(user_id, deadline))
        await self._send(purpose, to, at_ms, deadline, token=token)

    async def _send(
        self, template: str, to: str, at_ms: int, deadline: Deadline, **values: str
    ) -> None:
        """A template's first line is the subject."""
        rendered = _TEMPLATES.get_template(f"{template}.txt.j2").render(values, url=self._url)
        subject, _, text = rendered.partition("\n")
        digest = hashlib.sha256(f"{to} {at_ms}".encode()).hexdigest()[:24]
        request = email_pb2.SendMailRequest(
            mail_id=f"{template}.{digest}", to=to, subject=subject, text=text, date_ms=at_ms
        )
        await call_peer(self._mails.SendMail, request, deadline.left_ms())
