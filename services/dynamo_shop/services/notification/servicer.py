"""`shop.v1.NotificationService` and the consumers that send notifications; see notification.proto.

Each channel is a consumer group of its own, so a failing provider delays no other channel and has
its own retries and dead letters. A notification is recorded after it is sent. A crash in between
repeats it with the same Message-ID or webhook-id.
"""

import asyncio
from functools import partial

from dynamo_protos.shop import (
    email_pb2,
    email_pb2_grpc,
    events_pb2,
    notification_pb2,
    notification_pb2_grpc,
    privacy_pb2,
    user_pb2,
    user_pb2_grpc,
)
from dynamo_protos.shop.notification_pb2 import Notification, NotificationPreferences
from dynamo_protos.shop.order_pb2 import OrderChange
from dynamo_shop.domain.errors import PeerFailed
from dynamo_shop.domain.ids import check_id
from dynamo_shop.domain.json_messages import build_user_record
from dynamo_shop.runtime.calls import read_rpc, write_rpc
from dynamo_shop.runtime.events import ORDERS, consume, read_order_change
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.runtime.service import Service, ServiceHost
from dynamo_shop.services.notification.logic import (
    KINDS,
    MAIL,
    PUSH,
    SMS,
    build_notification,
    build_subject,
    is_news,
    kind_of,
    normalize_preferences,
)
from dynamo_shop.services.notification.webhooks import Webhooks
from dynamo_shop.store.messages import decode_message, encode_message
from dynamo_shop.store.paging import build_page_token, parse_limit, parse_sort_key
from dynamo_shop.store.tables import TableSpec
from dynamo_shop.util.cache import Cache
from dynamo_shop.util.deadline import Deadline

PREFERENCES = TableSpec("shop_notification_preference", "lww")
SENT_DAYS = 30
"""How long a sent notification is remembered. Older events are ignored: they may be repeats."""
SENT = TableSpec("shop_notification", "lww", {"ttl": f"{SENT_DAYS}d"})

PAGE_DEFAULT, PAGE_MAX = 20, 100
CACHE_SIZE, CACHE_TTL_S = 4_096, 3.0
"""Raising the TTL saves reads and delays changed preferences in other processes."""
PACE_S = 1.0
"""The pause between batches of events. Lowering it sends sooner and costs more CPU."""
TIMEOUT_MS = 5_000
_UNDELIVERABLE = ("MAIL_REFUSED", "INVALID")


class NotificationService(notification_pb2_grpc.NotificationServiceServicer):
    def __init__(self, host: ServiceHost, webhooks: Webhooks | None = None) -> None:
        self.calls, self._host = host.calls, host
        self._webhooks = webhooks or Webhooks({}, None)
        self._preferences = host.tables.table(PREFERENCES.name)
        self._sent = host.tables.table(SENT.name)
        self._mails = host.peers.stub("email", email_pb2_grpc.EmailServiceStub)
        self._users = host.peers.stub("user", user_pb2_grpc.UserServiceStub)
        self._cache = Cache[str, NotificationPreferences](CACHE_SIZE, CACHE_TTL_S)

    @read_rpc
    async def GetPreferences(
        self, request: notification_pb2.GetPreferencesRequest, timeout_ms: float
    ) -> NotificationPreferences:
        check_id("user_id", request.user_id)
        deadline = Deadline(timeout_ms)
        preferences = await self._load(request.user_id, deadline.left_ms())
        preferences.mail = await self._wants_mail(preferences, deadline.left_ms())
        return preferences

    @write_rpc
    async def PutPreferences(
        self, request: notification_pb2.PutPreferencesRequest, timeout_ms: float
    ) -> NotificationPreferences:
        preferences = normalize_preferences(request.preferences)
        id, value = preferences.user_id, encode_message(preferences)
        await self._preferences.update(id, lambda _: value, timeout_ms=timeout_ms)
        self._cache.invalidate(id)
        return preferences

    @read_rpc
    async def ListNotifications(
        self, request: notification_pb2.ListNotificationsRequest, timeout_ms: float
    ) -> notification_pb2.ListNotificationsResponse:
        limit = parse_limit(request.limit, PAGE_DEFAULT, PAGE_MAX)
        sent, token = await self._list(request.user_id, limit, request.page_token, timeout_ms)
        return notification_pb2.ListNotificationsResponse(notifications=sent, next_page_token=token)

    @read_rpc
    async def ExportUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.UserData:
        id, deadline = request.user_id, Deadline(timeout_ms)
        sent, token = await self._list(id, PAGE_MAX, request.page_token, deadline.left_ms())
        records = [build_user_record("notification", each) for each in sent]
        if not request.page_token:
            preferences = await self._load(id, deadline.left_ms())
            if preferences != NotificationPreferences(user_id=id):
                records.append(build_user_record("notification_preferences", preferences))
        return privacy_pb2.UserData(records=records, next_page_token=token)

    @write_rpc
    async def EraseUserData(
        self, request: privacy_pb2.UserDataRequest, timeout_ms: float
    ) -> privacy_pb2.Erasure:
        id, deadline = request.user_id, Deadline(timeout_ms)
        check_id("user_id", id)
        await self._preferences.delete(id, timeout_ms=deadline.left_ms())
        self._cache.invalidate(id)
        async for entry in self._sent.query(id, timeout_ms=deadline.left_ms()):
            await self._sent.delete(
                id, entry.context, sort_key=entry.sort_key, timeout_ms=deadline.left_ms()
            )
        return privacy_pb2.Erasure()

    async def work(self) -> None:
        """Consume order events. An unconfigured channel skips them, so that configuring it later
        does not send old ones."""
        try:
            async with asyncio.TaskGroup() as tasks:
                for channel in (MAIL, SMS, PUSH):
                    # Checkout sends the confirmation email.
                    kinds = [f"order.{k}" for k in KINDS if (k, channel) != ("confirmed", MAIL)]
                    kinds.append("order.tracking_changed")
                    handler, group = partial(self.on_event, channel), f"notify-{channel}"
                    tasks.create_task(
                        consume(self._host, ORDERS, group, handler, kinds=kinds, pace_s=PACE_S)
                    )
        finally:
            await self._webhooks.close()

    async def on_event(self, channel: str, event: events_pb2.Event) -> None:
        if channel != MAIL and not self._webhooks.has(channel):
            return
        change = read_order_change(event)
        if change.event.at_ms <= self._host.wall_ms() - SENT_DAYS * 24 * 3600 * 1000:
            return
        if not is_news(change):
            return
        if not (to := await self._find_recipient(change, channel)):
            return
        user_id = change.order.user_id
        notification = build_notification(change, channel, self._host.wall_ms())
        key = f"{change.event.at_ms:015}/{notification.notification_id}"
        if (await self._sent.get(user_id, sort_key=key, timeout_ms=TIMEOUT_MS)).values:
            return
        if channel != MAIL:
            await self._webhooks.send(notification, to)
        elif not await self._send_mail(notification, to, change):
            return
        value = encode_message(notification)
        await self._sent.put(user_id, value, sort_key=key, timeout_ms=TIMEOUT_MS)

    async def _find_recipient(self, change: OrderChange, channel: str) -> str:
        """Return the address, number or token to notify, or "" for none."""
        id = change.order.user_id
        preferences = await self._cache.get(id, partial(self._load, id, TIMEOUT_MS))
        if kind_of(change) in preferences.muted:
            return ""
        if channel == MAIL:
            return change.order.email if await self._wants_mail(preferences, TIMEOUT_MS) else ""
        return preferences.phone if channel == SMS else preferences.push_token

    async def _wants_mail(self, preferences: NotificationPreferences, timeout_ms: float) -> bool:
        """A guest could not opt out, so by default only accounts get mail."""
        if preferences.HasField("mail") or self._host.peers.missing("user"):
            return preferences.mail
        request = user_pb2.GetUserRequest(user_id=preferences.user_id, id_only=True)
        try:
            await call_peer(self._users.GetUser, request, timeout_ms)
        except PeerFailed as error:
            if error.code != "NOT_FOUND":
                raise
            return False
        return True

    async def _send_mail(self, notification: Notification, to: str, change: OrderChange) -> bool:
        """Return False if the mail can never be delivered."""
        request = email_pb2.SendMailRequest(
            mail_id=notification.notification_id,
            to=to,
            subject=build_subject(change),
            text=notification.text,
            date_ms=change.event.at_ms,
        )
        try:
            await call_peer(self._mails.SendMail, request, TIMEOUT_MS)
        except PeerFailed as error:
            if error.reason not in _UNDELIVERABLE:
                raise
            return False
        return True

    async def _load(self, user_id: str, timeout_ms: float) -> NotificationPreferences:
        values = (await self._preferences.get(user_id, timeout_ms=timeout_ms)).values
        if not values:
            return NotificationPreferences(user_id=user_id)
        return decode_message(NotificationPreferences, values[0])

    async def _list(
        self, user_id: str, limit: int, page_token: str, timeout_ms: float
    ) -> tuple[list[Notification], str]:
        check_id("user_id", user_id)
        stop = parse_sort_key(page_token) or None
        found = self._sent.query(
            user_id, reverse=True, limit=limit, stop=stop, timeout_ms=timeout_ms
        )
        entries = [entry async for entry in found]
        sent = [decode_message(Notification, entry.value) for entry in entries]
        return sent, build_page_token(entries, limit)


SERVICE = Service(
    name="notification",
    grpc_names=("shop.v1.NotificationService",),
    make=NotificationService,
    register=notification_pb2_grpc.add_NotificationServiceServicer_to_server,
    tables=(PREFERENCES, SENT),
    needs=("email",),
    uses=("events", "user"),
    work=NotificationService.work,
)
