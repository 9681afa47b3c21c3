"""Notifications against a real SMTP sink and webhook receiver on loopback."""

import base64
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio
from shop.backoffice import START_MS, BackOffice, back_office
from timing.polling import eventually

from dynamo_protos.shop.order_pb2 import OrderChange
from dynamo_shop.domain.crypto.webhook_keys import create_webhook_key, load_webhook_key
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.runtime.events import build_event
from dynamo_shop.services.notification.logic import KINDS, build_notification
from dynamo_shop.services.notification.webhooks import Webhooks
from dynamo_shop.services.registry import SERVICES
from dynamo_shop.tools.simulated.sink.mailbox import Mailbox, deliveries
from dynamo_shop.tools.simulated.sink.server import smtp_server
from dynamo_shop.tools.simulated.sink.webhooks import BODY_BYTES_MAX, receive_webhooks

pytestmark = pytest.mark.slow

EVERYTHING = {"user_id": "ann", "mail": True, "phone": "+44 20 7946 0000", "push_token": "t:1"}


@pytest_asyncio.fixture
async def url(tmp_path: Path) -> AsyncIterator[str]:
    create_webhook_key(tmp_path / "key")
    key = load_webhook_key(tmp_path / "key")
    with receive_webhooks(Mailbox(tmp_path / "webhooks"), key, "127.0.0.1", 0) as port:
        yield f"http://127.0.0.1:{port}/"


@pytest_asyncio.fixture
async def office(tmp_path: Path, url: str) -> AsyncIterator[BackOffice]:
    service, webhooks = (
        SERVICES["notification"],
        Webhooks({"sms": url, "push": url}, tmp_path / "key"),
    )
    service = replace(service, make=partial(service.make, webhooks=webhooks))  # type: ignore[call-arg]
    async with await smtp_server(Mailbox(tmp_path / "mails"), "127.0.0.1", 0) as smtp:
        others = {"smtp": f"127.0.0.1:{smtp.sockets[0].getsockname()[1]}"}
        async with back_office(service, "email", "events", others=others) as office:
            yield office
    await webhooks.close()


def build_change(kind: str) -> OrderChange:
    money = {"currency_code": "EUR", "units": 1234, "nanos": 500_000_000}
    order = {"order_id": "o", "user_id": "ann", "email": "ann@example.com", "tracking_id": "T1"}
    event = {"sequence": KINDS.index(kind) + 1, "kind": f"order.{kind}", "amount": money}
    event["at_ms"] = START_MS
    lines = [{"product_id": "mug", "quantity": 2, "name": "{{ Mug }}\nBcc: x"}]
    fields: Any = {"order": {**order, "total": money, "lines": lines}, "event": event}
    return OrderChange(**fields)


def build_order_event(kind: str) -> Any:
    return build_event(f"order.{kind}", "o", build_change(kind))


def find_files(directory: Path, pattern: str) -> list[Path]:
    return list(directory.glob(pattern))


async def list_sent(office: BackOffice) -> list[tuple[str, str]]:
    response = await office.call("notification.ListNotifications", user_id="ann")
    return sorted((each.channel, each.kind) for each in response.notifications)


async def test_each_notification_is_sent_once_under_redelivery(
    office: BackOffice, tmp_path: Path
) -> None:
    await office.call("notification.PutPreferences", preferences=EVERYTHING)
    events = [build_order_event(kind) for kind in KINDS for _ in range(2)]
    await office.call("events.Publish", topic="orders", events=events)
    office.start_work("notification")
    expected = [(channel, kind) for channel in ("mail", "push", "sms") for kind in sorted(KINDS)]
    expected.remove(("mail", "confirmed"))

    async def has_all() -> bool:
        return await list_sent(office) == expected

    await eventually(has_all)
    assert [deliveries(file) for file in find_files(tmp_path, "*/*.eml")] == [1] * len(expected)
    texts = [
        json.loads(file.read_text().split("\n\n")[1]) for file in find_files(tmp_path, "*/sms-*")
    ]
    assert {each["to"] for each in texts} == {"+442079460000"}
    assert {each["text"].removeprefix("Your order CQ3M-R5D6").strip() for each in texts} == {
        "is confirmed. The total is 1,234.50 EUR.",
        "has shipped. Tracking: T1",
        "was delivered.",
        ": we could not accept the return.",
        "was cancelled. If you were charged, we will tell you about the refund.",
        ": we could not refund 1,234.50 EUR to your card. We still owe it, and will try again or "
        "contact you.",
        "was refunded: 1,234.50 EUR.",
    }
    mails = [file.read_text() for file in find_files(tmp_path, "mails/*.eml")]
    assert sum("2 x {{ Mug }} Bcc: x" in mail for mail in mails) == 4


async def test_failing_webhook_is_retried_and_delays_no_mail(
    office: BackOffice, tmp_path: Path
) -> None:
    await office.call("notification.PutPreferences", preferences={**EVERYTHING, "push_token": ""})
    (tmp_path / "webhooks").rmdir()
    await office.call("events.Publish", topic="orders", events=[build_order_event("shipped")])
    office.start_work("notification")

    async def is_queued() -> bool:
        return bool(await list_sent(office) and office.store.dump().get("shop_queue"))

    await eventually(is_queued)
    assert await list_sent(office) == [("mail", "shipped")]
    (tmp_path / "webhooks").mkdir()

    async def is_sent() -> bool:
        office.now_ms += 100
        return ("sms", "shipped") in await list_sent(office)

    await eventually(is_sent)


async def test_preferences_decide_and_erasure_forgets(office: BackOffice) -> None:
    async def notify(kind: str) -> None:
        for channel in ("mail", "sms", "push"):
            await office.servicers["notification"].on_event(channel, build_order_event(kind))

    await notify("shipped")
    assert not await list_sent(office), "a guest gets only the confirmation"
    preferences = {**EVERYTHING, "mail": False, "push_token": "", "muted": ["delivered"]}
    await office.call("notification.PutPreferences", preferences=preferences)
    await notify("shipped")
    await notify("delivered")
    assert await list_sent(office) == [("sms", "shipped")]
    export = await office.call("notification.ExportUserData", user_id="ann")
    assert [each.kind for each in export.records] == ["notification", "notification_preferences"]
    await office.call("notification.EraseUserData", user_id="ann")
    await notify("refunded")
    assert not (await office.call("notification.ExportUserData", user_id="ann")).records


async def test_event_repeated_after_its_record_has_expired_is_not_sent(office: BackOffice) -> None:
    """A return republishes the order's previous event, however long ago that was."""
    await office.call("notification.PutPreferences", preferences=EVERYTHING)
    office.now_ms += 31 * 24 * 3600 * 1000
    await office.servicers["notification"].on_event("mail", build_order_event("delivered"))
    assert not await list_sent(office)


async def test_invalid_preferences_and_mails_are_rejected(office: BackOffice) -> None:
    wrong = {"phone": "020 7946", "push_token": "https://example.com/hook", "muted": ["x"]}
    for field, value in wrong.items():
        preferences = {"user_id": "ann", field: value}
        refusal = await office.refuse("notification.PutPreferences", preferences=preferences)
        assert refusal == f"preferences.{field}"
    mail = {"mail_id": "m", "to": "ann@example.com", "subject": "Hello"}
    for field, text in {"mail_id": "a@b", "to": "a, b", "subject": "a\nBcc: b"}.items():
        assert await office.refuse("email.SendMail", **{**mail, field: text}) == field


async def test_sink_rejects_a_wrong_signature_and_a_large_body(tmp_path: Path, url: str) -> None:
    create_webhook_key(tmp_path / "other")
    webhooks = Webhooks({"sms": url}, tmp_path / "other")
    with pytest.raises(PeerFailed, match="401"):
        await webhooks.send(build_notification(build_change("shipped"), "sms", 0), "+123456789")
    await webhooks.close()
    async with httpx.AsyncClient(trust_env=False) as client:
        assert (await client.post(url, content=bytes(BODY_BYTES_MAX + 1))).status_code == 413
    assert not list((tmp_path / "webhooks").iterdir())


def test_invalid_webhook_options_are_rejected(tmp_path: Path) -> None:
    (tmp_path / "short").write_text("c2hvcnQ=")
    for url, key_file, field in (
        ("localhost:8000", None, "--sms-webhook"),
        ("https://example.com/sms", None, "--webhook-key"),
        ("https://example.com/sms", tmp_path / "short", "--webhook-key"),
        ("https://example.com/sms", tmp_path / "missing", "--webhook-key"),
    ):
        with pytest.raises(InvalidArgument) as failed:
            Webhooks({"sms": url}, key_file)
        assert failed.value.field == field


def test_key_file_may_be_wrapped_and_saved_on_windows(tmp_path: Path) -> None:
    key = bytes(range(64))
    wrapped = base64.encodebytes(key).replace(b"\n", b"\r\n")
    (tmp_path / "key").write_bytes(b"\xef\xbb\xbf" + wrapped)
    assert load_webhook_key(tmp_path / "key") == key
