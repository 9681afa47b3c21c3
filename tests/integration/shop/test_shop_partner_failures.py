"""Whole purchases while a real SMTP server or a carrier's HTTP server refuses, fails or hangs."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from email import message_from_bytes
from pathlib import Path
from typing import Any

import pytest
from aiohttp import test_utils
from aiohttp import web as http
from shop.catalog import background_work
from shop.gateway import PASSWORD, Web
from shop.pages import PATIENT, Shopper
from shop.server import MailSink, whole_shop
from timing.polling import eventually

from dynamo_protos.shop import order_pb2
from dynamo_shop.domain.ids import tracking_id_of
from dynamo_shop.gateway.visit import Gateway
from dynamo_shop.runtime.peers import Peers
from dynamo_shop.services.shipping.carriers import CarrierSettings

pytestmark = pytest.mark.slow

FAULTS = ("refuse", "fail", "disconnect", "hang")


class Partner:
    """Has a fault until it recovers, and records the id of each message that met the fault."""

    def __init__(self) -> None:
        self.fault, self.failed = "", list[str]()
        self._recovered = asyncio.Event()

    def recover(self) -> None:
        self.fault = ""
        self._recovered.set()

    async def meet_fault(self, id: str, transport: Any) -> str:
        """Return the fault, once it is time to answer."""
        fault = self.fault
        if fault:
            self.failed.append(id)
        if fault == "hang":
            await self._recovered.wait()
        elif fault == "disconnect":
            transport.abort()
        return fault

    async def wait_for_attempts(self, id: str, count: int) -> None:
        """A second attempt shows that the shop has given up on the first by itself."""

        async def has_tried() -> bool:
            return sum(id in each for each in self.failed) >= count

        await eventually(has_tried)


class MailServer(Partner, MailSink):
    def __init__(self) -> None:
        Partner.__init__(self)
        MailSink.__init__(self)

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        id = message_from_bytes(envelope.content)["Message-ID"]
        if fault := await self.meet_fault(id, server.transport):
            return "550 no such mailbox" if fault == "refuse" else "451 try again later"
        return await super().handle_DATA(server, session, envelope)

    async def wait_for_mail(self, id: str) -> None:
        async def has_arrived() -> bool:
            return any(id in message_from_bytes(each)["Message-ID"] for each in self.mails)

        await eventually(has_arrived)


class Carrier(Partner):
    def __init__(self) -> None:
        super().__init__()
        self.accepted: list[str] = []

    async def receive(self, request: http.Request) -> http.Response:
        id = request.headers["webhook-id"]
        if fault := await self.meet_fault(id, request.transport):
            return http.Response(status=422 if fault == "refuse" else 503)
        self.accepted.append(id)
        return http.Response(status=204)


@asynccontextmanager
async def open_shop(directory: Path) -> AsyncIterator[tuple[Web, MailServer, Carrier]]:
    mail, carrier, app = MailServer(), Carrier(), http.Application()
    app.router.add_post("/", carrier.receive)
    async with test_utils.TestServer(app, host="127.0.0.1") as server:
        settings = CarrierSettings(url=str(server.make_url("/")), secret="a secret of some length")
        async with (
            whole_shop(directory / "ledger", sink=mail, carriers=settings) as shop,
            background_work(shop, "notification", "user"),
            Peers(f"127.0.0.1:{shop.server.port}") as peers,
        ):
            web = Web(shop, Gateway(peers))
            web.gateway.flags.apply(PATIENT)
            shop.flags.apply({"warehouse.manual_picking": True})
            await web.stock("mug")
            try:
                yield web, mail, carrier
            finally:
                mail.recover()
                carrier.recover()


async def buy(ann: Shopper) -> str:
    await ann.buy("mug")
    await ann.reload_until("Payment received")
    return ann.url.rpartition("/")[2]


async def pack(web: Web, id: str) -> None:
    async def is_listed() -> bool:
        return bool((await web.call("warehouse.ListJobs")).jobs)

    await eventually(is_listed)
    await web.call("warehouse.AdvanceJob", job_id=id, state="JOB_STATE_PACKED")


async def check_paid_once(web: Web, id: str) -> None:
    order = await web.call("order.GetOrder", order_id=id)
    payment = await web.call("payment.GetPayment", payment_id=order.payment_id)
    assert (order.state, payment.captured) == (order_pb2.ORDER_STATE_CONFIRMED, order.total)
    assert not order.refunds


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_faulty_mail_server_stops_no_order(tmp_path: Path, fault: str) -> None:
    async with open_shop(tmp_path) as (web, mail, carrier):
        ann = await Shopper(web).register("ann")
        mail.fault = fault
        id = await buy(ann)
        await mail.wait_for_attempts(id, 1)
        await pack(web, id)
        await ann.reload_until("Packed")
        assert set(carrier.accepted) == {tracking_id_of(id)}
        is_final = fault == "refuse"
        await mail.wait_for_attempts("<mail-", 1 if is_final else 2)
        mail.recover()
        if not is_final:
            for failed in {*mail.failed}:
                await mail.wait_for_mail(failed)

        async def has_ended() -> bool:
            return bool((await web.call("checkout.GetSaga", order_id=id)).stage == "done")

        await eventually(has_ended)
        assert sum(id.encode() in each for each in mail.mails) == int(not is_final)
        await check_paid_once(web, id)


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_faulty_mail_server_stops_no_registration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr("dynamo_shop.services.user.mails.POLL_S", 0.2)
    monkeypatch.setattr("dynamo_shop.services.user.mails.SEND_TIMEOUT_MS", 3_000)
    async with open_shop(tmp_path) as (web, mail, _):
        mail.fault, ann = fault, Shopper(web)
        await ann.open("/register")
        page = await ann.submit("/register", email="ann@example.com", password=PASSWORD)
        assert "Your account is ready" in page.text
        await mail.wait_for_attempts("confirm-email", 1 if fault == "refuse" else 2)
        mail.recover()
        if fault != "refuse":
            await mail.wait_for_mail(mail.failed[0])


@pytest.mark.parametrize("fault", FAULTS)
async def test_a_parcel_waits_for_a_faulty_carrier(tmp_path: Path, fault: str) -> None:
    async with open_shop(tmp_path) as (web, mail, carrier):
        carrier.fault = fault
        ann = await Shopper(web).register("ann")
        id = await buy(ann)
        await pack(web, id)
        await carrier.wait_for_attempts(tracking_id_of(id), 2)
        await mail.wait_for_mail(id)
        assert "Being prepared" in (await ann.open(ann.url)).text
        assert not (await web.call("order.GetOrder", order_id=id)).tracking_id
        carrier.recover()
        await ann.reload_until("Packed")
        assert {*carrier.failed} == {*carrier.accepted} == {tracking_id_of(id)}
        await check_paid_once(web, id)


@pytest.mark.parametrize("fault", FAULTS)
async def test_staff_ship_past_a_faulty_carrier(tmp_path: Path, fault: str) -> None:
    async with open_shop(tmp_path) as (web, _, carrier):
        carrier.fault = fault
        sam = await Shopper(web).register("sam", "staff")
        id = await buy(sam)
        await pack(web, id)
        await carrier.wait_for_attempts(tracking_id_of(id), 1)
        await sam.open(sam.url)
        assert "Sent with DHL" in (await sam.submit("/ship", carrier="DHL", parcel="JJD1")).text
        await check_paid_once(web, id)
