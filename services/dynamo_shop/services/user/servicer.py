"""gRPC handlers for `shop.v1.UserService`; see user.proto."""

import asyncio
import secrets
from collections.abc import Callable
from contextlib import suppress

from dynamo_protos.shop import (
    privacy_pb2,
    seller_pb2,
    seller_pb2_grpc,
    user_pb2,
    user_pb2_grpc,
    vault_pb2,
    vault_pb2_grpc,
)
from dynamo_shop.domain.errors import FailedPrecondition, InvalidArgument, NotFound, PeerFailed
from dynamo_shop.domain.ids import GUEST_PREFIX, check_id, is_guest
from dynamo_shop.domain.recipients import check_email
from dynamo_shop.domain.sample_rates import SAMPLE_CURRENCY
from dynamo_shop.runtime.calls import read_rpc, slow_write_rpc, write_rpc
from dynamo_shop.runtime.clients.currencies import check_on_sale, list_currencies
from dynamo_shop.runtime.failures import after_first_write
from dynamo_shop.runtime.peers import call_peer, ignore_reasons
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.user import logic
from dynamo_shop.services.user.accounts import ACCOUNTS, CLAIMS, Accounts
from dynamo_shop.services.user.links import Purpose
from dynamo_shop.services.user.logic import Account, require_live
from dynamo_shop.services.user.logins import FAMILIES, Logins
from dynamo_shop.services.user.mails import PUBLIC_URL, AccountMails
from dynamo_shop.services.user.passwords import ATTEMPTS, Passwords
from dynamo_shop.services.user.privacy import HOLDERS, PrivacyRequests
from dynamo_shop.store.timers import declare_timers
from dynamo_shop.util.deadline import Deadline

TIMER_POLL_S = 30.0


class UserService(user_pb2_grpc.UserServiceServicer):
    def __init__(self, host: ServiceHost, public_url: str = PUBLIC_URL) -> None:
        self.calls, self._wall_ms = host.calls, host.wall_ms
        self._accounts, self._passwords = Accounts(host), Passwords(host)
        self._logins = Logins(host, self._accounts)
        self._mails = AccountMails(host, self._accounts, public_url)
        self.privacy = PrivacyRequests(host, self._accounts, self._logins)
        self._vault = host.peers.stub("vault", vault_pb2_grpc.VaultServiceStub)
        self._sellers = host.peers.stub("seller", seller_pb2_grpc.SellerServiceStub)
        self._peers = host.peers

    @write_rpc
    async def Register(self, request: user_pb2.RegisterRequest, timeout_ms: float) -> user_pb2.User:
        deadline, email = Deadline(timeout_ms), request.email.strip()
        check_email("email", email)
        logic.check_name(request.name)
        password_hash = await self._passwords.hash("password", request.password)
        user = await self._build_customer(email, request.name, deadline)
        await self._accounts.create(user, password_hash, deadline)
        return user

    @write_rpc
    async def Login(self, request: user_pb2.LoginRequest, timeout_ms: float) -> user_pb2.Tokens:
        deadline, email_hash = Deadline(timeout_ms), logic.hash_email(request.email)
        user_id, owner = await self._accounts.find_owner(email_hash, deadline)
        account = owner or Account(email_hash)
        await self._passwords.verify(email_hash, account.password_hash, request.password, deadline)
        return await self._logins.start(user_id, account, not request.browser, deadline)

    @write_rpc
    async def StartGuest(
        self, request: user_pb2.StartGuestRequest, timeout_ms: float
    ) -> user_pb2.Tokens:
        deadline, email, id = Deadline(timeout_ms), request.email.strip(), request.user_id
        check_email("email", email)
        if id:
            user = await self._accounts.read_profile(id, deadline) if is_guest(id) else None
            if user is None or logic.hash_email(user.email) != logic.hash_email(email):
                raise NotFound("there is no such user")
            account = require_live(await self._accounts.find(id, deadline))
        else:
            user = await self._build_customer(email, "", deadline)
            id = user.user_id = f"{GUEST_PREFIX}{secrets.token_hex(12)}"
            await self.privacy.schedule_guest_erasure(id, deadline)
            account = await self._accounts.create_guest(user, deadline)
        return await self._logins.start(id, account, False, deadline)

    @write_rpc
    async def Refresh(self, request: user_pb2.RefreshRequest, timeout_ms: float) -> user_pb2.Tokens:
        return await self._logins.refresh(request.refresh_token, Deadline(timeout_ms))

    @read_rpc
    async def GetVerificationKey(
        self, request: user_pb2.GetVerificationKeyRequest, timeout_ms: float
    ) -> user_pb2.VerificationKey:
        signer = await self._logins.load_signer(Deadline(timeout_ms))
        return user_pb2.VerificationKey(jwk=signer.export_public_key())

    @write_rpc
    async def ChangePassword(
        self, request: user_pb2.ChangePasswordRequest, timeout_ms: float
    ) -> user_pb2.ChangePasswordResponse:
        deadline = Deadline(timeout_ms)
        new_hash = await self._passwords.hash("new_password", request.new_password)
        old = await self._check_password(request.user_id, request.password, deadline)

        def replace(account: Account) -> Account:
            if account.password_hash not in (old.password_hash, new_hash):
                raise FailedPrecondition("BAD_CREDENTIALS", "the password has just been changed")
            return account._replace(password_hash=new_hash)

        # Sessions also end before the change, because a retry would have the wrong password.
        await self._logins.end_all(request.user_id, deadline)
        await self._accounts.update(request.user_id, replace, deadline)
        with after_first_write():
            await self._logins.end_all(request.user_id, deadline)
        return user_pb2.ChangePasswordResponse()

    @write_rpc
    async def RequestPasswordReset(
        self, request: user_pb2.RequestPasswordResetRequest, timeout_ms: float
    ) -> user_pb2.MailRequested:
        check_email("email", request.email.strip())
        email_hash = logic.hash_email(request.email)
        await self._mails.queue(Purpose.RESET, email_hash, Deadline(timeout_ms))
        return user_pb2.MailRequested()

    @slow_write_rpc
    async def ResetPassword(
        self, request: user_pb2.ResetPasswordRequest, timeout_ms: float
    ) -> user_pb2.ChangePasswordResponse:
        deadline = Deadline(timeout_ms)
        link, account = await self._mails.read_link(Purpose.RESET, request.token, deadline)
        new_hash = await self._passwords.hash("new_password", request.new_password)

        def mark_verified(user: user_pb2.User) -> None:
            user.email_verified = True

        def use_link(current: Account) -> Account:
            link.check(current)
            return current._replace(password_hash=new_hash)

        # Sessions also end before the change, because a retry would find the link used.
        await self._logins.end_all(link.user_id, deadline)
        await self._passwords.forget_attempts(account.email_hash, deadline)
        await self._accounts.update_profile(link.user_id, mark_verified, deadline, use_link)
        with after_first_write():
            await self._logins.end_all(link.user_id, deadline)
        return user_pb2.ChangePasswordResponse()

    @write_rpc
    async def RequestEmailVerification(
        self, request: user_pb2.RequestEmailVerificationRequest, timeout_ms: float
    ) -> user_pb2.MailRequested:
        logic.check_registered(request.user_id)
        deadline = Deadline(timeout_ms)
        user = await self._accounts.read_profile(request.user_id, deadline)
        if not user.email_verified:
            await self._mails.queue(Purpose.CONFIRM, logic.hash_email(user.email), deadline)
        return user_pb2.MailRequested()

    @slow_write_rpc
    async def ChangeEmail(
        self, request: user_pb2.ChangeEmailRequest, timeout_ms: float
    ) -> user_pb2.MailRequested:
        deadline, email = Deadline(timeout_ms), request.new_email.strip()
        check_email("new_email", email)
        account = await self._check_password(request.user_id, request.password, deadline)
        if account.has_email(logic.hash_email(email)):
            raise InvalidArgument("new_email", "this is already your address; enter another")
        await self._mails.send_change(request.user_id, account, email, deadline)
        return user_pb2.MailRequested()

    @slow_write_rpc
    async def ConfirmEmail(
        self, request: user_pb2.ConfirmEmailRequest, timeout_ms: float
    ) -> user_pb2.ConfirmEmailResponse:
        deadline = Deadline(timeout_ms)
        link, account = await self._mails.read_link(Purpose.CONFIRM, request.token, deadline)
        await self._accounts.confirm_email(link, account, deadline)
        return user_pb2.ConfirmEmailResponse(email=link.email)

    @read_rpc
    async def GetUser(self, request: user_pb2.GetUserRequest, timeout_ms: float) -> user_pb2.User:
        deadline, user_id = Deadline(timeout_ms), request.user_id
        if not user_id:
            user_id, _ = await self._accounts.find_owner(logic.hash_email(request.email), deadline)
        if not user_id:
            raise NotFound("no user has this email address")
        if request.id_only:
            require_live(await self._accounts.find(user_id, deadline))
            return user_pb2.User(user_id=user_id)
        return await self._accounts.read_profile(user_id, deadline)

    @read_rpc
    async def GetConsent(
        self, request: user_pb2.GetUserRequest, timeout_ms: float
    ) -> user_pb2.Consent:
        account = await self._accounts.find(request.user_id, Deadline(timeout_ms))
        return user_pb2.Consent(do_not_sell=account is not None and account.do_not_sell)

    @write_rpc
    async def UpdateUser(
        self, request: user_pb2.UpdateUserRequest, timeout_ms: float
    ) -> user_pb2.User:
        deadline = Deadline(timeout_ms)
        if request.HasField("currency_code"):
            check_on_sale(await list_currencies(self._peers, timeout_ms), request.currency_code)
        return await self._accounts.update_profile(
            request.user_id, lambda user: logic.update_preferences(user, request), deadline
        )

    @write_rpc
    async def PutAddress(
        self, request: user_pb2.PutAddressRequest, timeout_ms: float
    ) -> user_pb2.User:
        return await self._edit(
            request.user_id, lambda user: logic.put_address(user, request), timeout_ms
        )

    @write_rpc
    async def DeleteAddress(
        self, request: user_pb2.DeleteAddressRequest, timeout_ms: float
    ) -> user_pb2.User:
        return await self._edit(
            request.user_id, lambda user: logic.delete_address(user, request.address_id), timeout_ms
        )

    @write_rpc
    async def SaveCard(self, request: user_pb2.UserCardRequest, timeout_ms: float) -> user_pb2.User:
        logic.check_registered(request.user_id)
        deadline = Deadline(timeout_ms)
        describe = vault_pb2.DescribeRequest(card_token=request.card_token, user_id=request.user_id)
        card = await call_peer(self._vault.Describe, describe, timeout_ms)
        card.ClearField("fingerprint")
        card.ClearField("provider_card")
        return await self._edit(
            request.user_id, lambda user: logic.save_card(user, card), deadline.left_ms()
        )

    @write_rpc
    async def DeleteCard(
        self, request: user_pb2.UserCardRequest, timeout_ms: float
    ) -> user_pb2.User:
        return await self._edit(
            request.user_id, lambda user: logic.delete_card(user, request.card_token), timeout_ms
        )

    @slow_write_rpc
    async def SetRoles(self, request: user_pb2.SetRolesRequest, timeout_ms: float) -> user_pb2.User:
        logic.check_registered(request.user_id)
        deadline, roles = Deadline(timeout_ms), logic.parse_roles(request.roles)
        account = require_live(await self._accounts.find(request.user_id, deadline))
        removed = set(account.roles) - set(roles)

        def replace(user: user_pb2.User) -> None:
            user.roles[:] = map(user_pb2.Role.ValueType, roles)

        # Revoke before the change, because a retry would find no role to remove, and after it,
        # for what began in between.
        await self._revoke_roles(request.user_id, removed, deadline)
        user = await self._accounts.update_profile(request.user_id, replace, deadline)
        with after_first_write():
            await self._revoke_roles(request.user_id, removed, deadline)
        return user

    @read_rpc
    async def ExportUser(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        check_id("user_id", request.user_id)
        return await self.privacy.export(request.user_id, request.page_token, Deadline(timeout_ms))

    @write_rpc
    async def EraseUser(
        self, request: user_pb2.EraseUserRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        deadline = Deadline(timeout_ms)
        check_id("user_id", request.user_id)
        if request.HasField("password") and not is_guest(request.user_id):
            await self._check_password(request.user_id, request.password, deadline)
        return privacy_pb2.Erasure(pending=await self.privacy.erase(request.user_id, deadline))

    async def work(self) -> None:
        """Finish erasures, and send emails."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self.privacy.timers.watch(self.privacy.on_timer, TIMER_POLL_S))
            tasks.create_task(self._mails.send_queued())

    async def _build_customer(self, email: str, name: str, deadline: Deadline) -> user_pb2.User:
        user = user_pb2.User(
            email=email,
            name=name,
            roles=[user_pb2.ROLE_CUSTOMER],
            currency_code=SAMPLE_CURRENCY,
            created_ms=self._wall_ms(),
        )
        with suppress(PeerFailed):  # the gateway replaces a currency that is not on offer
            listed = await list_currencies(self._peers, deadline.left_ms() / 4)
            user.currency_code = listed.shop_currency_code
        return user

    async def _edit(
        self, user_id: str, change: Callable[[user_pb2.User], None], timeout_ms: float
    ) -> user_pb2.User:
        return await self._accounts.update_profile(user_id, change, Deadline(timeout_ms))

    async def _revoke_roles(self, user_id: str, roles: set[int], deadline: Deadline) -> None:
        """End the sessions that carry the roles. Suspending a seller withdraws its offers."""
        if roles:
            await self._logins.end_all(user_id, deadline)
        if user_pb2.ROLE_SELLER in roles:
            with ignore_reasons("NOT_FOUND", "PEER_MISSING"):
                get = seller_pb2.GetSellerRequest(seller_id=user_id)
                await call_peer(self._sellers.GetSeller, get, deadline.left_ms())
                suspended = seller_pb2.Seller(seller_id=user_id, suspended=True)
                put = seller_pb2.PutSellerRequest(seller=suspended)
                await call_peer(self._sellers.PutSeller, put, deadline.left_ms())

    async def _check_password(self, user_id: str, password: str, deadline: Deadline) -> Account:
        """Return the account if the password is its own."""
        logic.check_registered(user_id)
        account = require_live(await self._accounts.find(user_id, deadline))
        await self._passwords.verify(account.email_hash, account.password_hash, password, deadline)
        return account


SERVICE = Service(
    name="user",
    grpc_names=("shop.v1.UserService",),
    make=UserService,
    register=user_pb2_grpc.add_UserServiceServicer_to_server,
    tables=(ACCOUNTS, CLAIMS, FAMILIES, ATTEMPTS, declare_timers("erasure", "account-mail")),
    needs=("currency", "session", "vault"),
    uses=("email", *HOLDERS),
    work=UserService.work,
)
