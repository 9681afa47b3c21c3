"""Account storage. Invariant: an email address belongs to at most one live account.

    shop_user_email   SHA-256 of the address -> user id (the claim)
    shop_user         user id                -> account

Registration claims the address and then creates the account, each by compare-and-set. A claim whose
account is missing is adopted by the next registration, so a crash leaves nothing to clean up.

A change of address also claims first, so a claim counts only while its account has the address.
Before a claim that does not count is taken over, its account's links are invalidated, which makes
a change that is still in flight fail.
"""

import secrets
from collections.abc import Callable
from contextlib import suppress

from dynamo_client import Conflict, DynamoError
from dynamo_protos.shop import user_pb2, vault_pb2, vault_pb2_grpc
from dynamo_shop.domain.crypto.ciphers import decrypt, encrypt
from dynamo_shop.domain.errors import FailedPrecondition, NotFound
from dynamo_shop.domain.ids import check_id
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import ServiceHost
from dynamo_shop.services.user.links import Link
from dynamo_shop.services.user.logic import Account, as_value, from_value, hash_email, require_live
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.concurrency import await_both
from dynamo_shop.util.deadline import Deadline

ACCOUNTS = TableSpec("shop_user", "strong")
CLAIMS = TableSpec("shop_user_email", "strong")


class Accounts:
    def __init__(self, host: ServiceHost) -> None:
        self._accounts = host.tables.strong(ACCOUNTS.name)
        self._claims = host.tables.strong(CLAIMS.name)
        self._vault = host.peers.stub("vault", vault_pb2_grpc.VaultServiceStub)

    async def create(self, user: user_pb2.User, password_hash: str, deadline: Deadline) -> None:
        """Store a new account and set `user.user_id`. Raises FailedPrecondition."""
        email_hash = hash_email(user.email)
        user.user_id = await self._claim(
            email_hash, f"u{secrets.token_hex(12)}", deadline, adopt=True
        )
        key = await self.fetch_key(user.user_id, deadline, create=True)
        value = as_value(_store_profile(Account(email_hash, password_hash), user, key))
        try:
            await self._accounts.put(
                user.user_id, value, if_absent=True, timeout_ms=deadline.left_ms()
            )
        except Conflict:
            raise _email_taken() from None

    async def create_guest(self, user: user_pb2.User, deadline: Deadline) -> Account:
        """Store an account without a password or a claim on its address."""
        key = await self.fetch_key(user.user_id, deadline, create=True)
        account = _store_profile(Account(b""), user, key)
        await self._accounts.put(
            user.user_id, as_value(account), if_absent=True, timeout_ms=deadline.left_ms()
        )
        return account

    async def find(self, user_id: str, deadline: Deadline) -> Account | None:
        check_id("user_id", user_id)
        return from_value((await self._accounts.get(user_id, timeout_ms=deadline.left_ms())).get())

    async def find_owner(self, email_hash: bytes, deadline: Deadline) -> tuple[str, Account | None]:
        """Return the id and live account of an address. An unknown one takes as many reads."""
        user_id = (await self._claims.get(email_hash, timeout_ms=deadline.left_ms())).get("nobody")
        account = await self.find(user_id, deadline)
        return (user_id, account) if account and account.has_email(email_hash) else ("", None)

    async def read_profile(self, user_id: str, deadline: Deadline) -> user_pb2.User:
        """Raises NotFound."""
        check_id("user_id", user_id)

        async def load() -> Account:
            return require_live(await self.find(user_id, deadline))

        account, key = await await_both(load(), self.fetch_key(user_id, deadline))
        return _load_profile(account, user_id, key)

    async def update(
        self, user_id: str, change: Callable[[Account], Account], deadline: Deadline
    ) -> None:
        """Change an account, even an erased one. Raises NotFound."""
        check_id("user_id", user_id)

        def apply(value: object) -> object:
            if (account := from_value(value)) is None:
                raise NotFound("there is no such user")
            return as_value(change(account))

        await self._accounts.update(user_id, apply, timeout_ms=deadline.left_ms())

    async def update_profile(
        self,
        user_id: str,
        change: Callable[[user_pb2.User], None],
        deadline: Deadline,
        change_account: Callable[[Account], Account] = lambda account: account,
    ) -> user_pb2.User:
        """Apply both changes atomically and return the result. They may run more than once."""
        check_id("user_id", user_id)
        key, user = await self.fetch_key(user_id, deadline), user_pb2.User()

        def apply(account: Account) -> Account:
            user.CopyFrom(_load_profile(require_live(account), user_id, key))
            change(user)
            return _store_profile(change_account(account), user, key)

        await self.update(user_id, apply, deadline)
        return user

    async def confirm_email(self, link: Link, account: Account, deadline: Deadline) -> None:
        """Give the account the link's address, as verified. Raises FailedPrecondition."""
        email_hash, old_claim = hash_email(link.email), None
        if not link.is_to(account):
            old_claim = await self._claims.get(account.email_hash, timeout_ms=deadline.left_ms())
            await self._claim(email_hash, link.user_id, deadline, adopt=False)

        def set_email(user: user_pb2.User) -> None:
            user.email, user.email_verified = link.email, True

        def use_link(current: Account) -> Account:
            link.check(current)
            return current.invalidate_links()._replace(email_hash=email_hash)

        await self.update_profile(link.user_id, set_email, deadline, use_link)
        if old_claim is not None and old_claim.get() == link.user_id:
            with suppress(DynamoError):  # the claim does not count any more
                await self._claims.delete(
                    account.email_hash, if_version=old_claim.version, timeout_ms=deadline.left_ms()
                )

    async def release(self, user_id: str, email_hash: bytes, deadline: Deadline) -> None:
        """Destroy an erased account's key and release its address. Idempotent."""
        shred = vault_pb2.ShredKeyRequest(name=user_id)
        await call_peer(self._vault.ShredKey, shred, deadline.left_ms())
        if email_hash:
            claim = await self._claims.get(email_hash, timeout_ms=deadline.left_ms())
            if claim.get() == user_id:
                with suppress(Conflict):  # a new account has claimed it
                    await self._claims.delete(
                        email_hash, if_version=claim.version, timeout_ms=deadline.left_ms()
                    )
            await self.update(user_id, lambda _: Account(b""), deadline)

    async def fetch_key(self, name: str, deadline: Deadline, create: bool = False) -> bytes:
        request = vault_pb2.GetKeyRequest(name=name, create=create)
        response: vault_pb2.DataKey = await call_peer(
            self._vault.GetKey, request, deadline.left_ms()
        )
        return response.key

    async def _claim(self, email_hash: bytes, user_id: str, deadline: Deadline, adopt: bool) -> str:
        """Return the id that has the claim: `user_id` or, with `adopt`, one without an account."""
        version = 0
        while True:
            try:
                await self._claims.put(
                    email_hash,
                    user_id,
                    if_absent=not version,
                    if_version=version or None,
                    timeout_ms=deadline.left_ms(),
                )
            except Conflict as conflict:
                claim = conflict.item
            else:
                return user_id
            if claim.found and claim.value != user_id:
                if adopt and await self.find(claim.value, deadline) is None:
                    return str(claim.value)
                await self._fence(claim.value, email_hash, deadline)
            version = claim.version if claim.found else 0

    async def _fence(self, user_id: str, email_hash: bytes, deadline: Deadline) -> None:
        """Stop an account from getting an address. Raises FailedPrecondition if it has it."""

        def apply(value: object) -> object:
            account = from_value(value) or Account(b"")  # blocks a registration in flight
            if account.has_email(email_hash):
                raise _email_taken()
            return as_value(account.invalidate_links())

        await self._accounts.update(user_id, apply, timeout_ms=deadline.left_ms())


def _load_profile(account: Account, user_id: str, key: bytes) -> user_pb2.User:
    return user_pb2.User.FromString(decrypt(key, user_id, account.profile))


def _store_profile(account: Account, user: user_pb2.User, key: bytes) -> Account:
    profile = encrypt(key, user.user_id, user.SerializeToString())
    return account._replace(profile=profile, roles=tuple(user.roles), do_not_sell=user.do_not_sell)


def _email_taken() -> FailedPrecondition:
    return FailedPrecondition("EMAIL_TAKEN", "this email address has an account; sign in instead")
