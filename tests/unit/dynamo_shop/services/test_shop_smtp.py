"""Mail settings and replies, against a real SMTP server."""

import asyncio
import ssl
from dataclasses import replace
from email import message_from_bytes, policy
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.smtp import SMTP, AuthResult
from processes.cluster_process import until
from samples.plain_authority import create_certificate
from shop.payment_stack import euros
from shop.server import running_shop

from dynamo_protos.shop import email_pb2, email_pb2_grpc, order_pb2
from dynamo_shop.domain.errors import InvalidArgument, PeerFailed
from dynamo_shop.runtime.peers import call_peer
from dynamo_shop.services.email import smtp as connections
from dynamo_shop.services.email.logic import build_mail
from dynamo_shop.services.email.servicer import SERVICE, EmailService
from dynamo_shop.services.email.settings import MailSettings, SmtpTls

pytestmark = pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")

ORDER = order_pb2.Order(
    order_id="o1",
    email="ann@example.com",
    lines=[order_pb2.OrderLine(product_id="6E9", name="Blue\nmug", quantity=2, price=euros(4))],
    shipping_cost=euros(1),
    total=euros(9),
)
LOGIN = MailSettings("Shop <orders@example.com>", "shop", "secret")


class MailServer:
    def __init__(self, reply: str = "250 OK") -> None:
        self.reply = reply
        self.mails: list[Any] = []
        self.logins: list[tuple[bytes, bytes]] = []

    def authenticate(self, *args: Any) -> AuthResult:
        self.logins.append(tuple(args[-1]))
        return AuthResult(success=args[-1].password == b"secret", handled=False)

    async def handle_DATA(self, server: Any, session: Any, envelope: Any) -> str:
        self.mails.append(envelope)
        return self.reply

    async def send(self, settings: MailSettings, tls: ssl.SSLContext | None = None) -> str:
        """Send the confirmation; return its Message-ID or the reason of the failure."""
        implicit = settings.tls is SmtpTls.IMPLICIT
        smtp = partial(
            SMTP,
            self,
            hostname="mail",
            authenticator=self.authenticate,
            auth_require_tls=False,
            tls_context=None if implicit else tls,
        )
        loop = asyncio.get_running_loop()
        server = await loop.create_server(smtp, "127.0.0.1", 0, ssl=tls if implicit else None)
        peers = {"smtp": f"127.0.0.1:{server.sockets[0].getsockname()[1]}"}
        service = replace(SERVICE, make=partial(EmailService, settings=settings))
        async with running_shop(names=[], others=peers, more=[service]) as shop:
            stub: Any = email_pb2_grpc.EmailServiceStub(shop.channel)
            request = email_pb2.SendOrderConfirmationRequest(order=ORDER)
            try:
                return str(
                    (await call_peer(stub.SendOrderConfirmation, request, 20_000)).message_id
                )
            except PeerFailed as error:
                return error.reason
            finally:
                server.close()


@pytest.mark.parametrize("mode", [SmtpTls.AUTO, SmtpTls.STARTTLS, SmtpTls.IMPLICIT])
async def test_login_and_sender_over_tls(mode: SmtpTls, tmp_path: Path) -> None:
    server, tls = MailServer(), create_certificate(tmp_path / "mail.pem")
    settings = replace(LOGIN, tls=mode, ca_file=tmp_path / "mail.pem")
    assert await server.send(settings, tls) == "<o1@example.com>"
    (mail,) = server.mails
    assert (server.logins, mail.mail_from) == ([(b"shop", b"secret")], "orders@example.com")
    assert b"From: Shop <orders@example.com>" in mail.content
    assert b"2 x Blue mug  4.00 EUR each" in mail.content


async def test_password_needs_a_trusted_server(tmp_path: Path) -> None:
    server = MailServer()
    for tls in (None, create_certificate(tmp_path / "mail.pem")):
        assert await server.send(LOGIN, tls) == "MAIL_NOT_SENT"
    assert server.logins == []


async def test_only_5xx_replies_are_permanent() -> None:
    assert await MailServer("451 later").send(MailSettings()) == "MAIL_NOT_SENT"
    assert await MailServer("554 spam").send(MailSettings()) == "MAIL_REFUSED"
    wrong = replace(LOGIN, password="wrong", tls=SmtpTls.NONE)
    assert await MailServer().send(wrong) == "MAIL_REFUSED"


@pytest.mark.parametrize(
    "change",
    [
        {"sender": "shop"},
        {"sender": "a@b\nBcc: c@d"},
        {"user": "shop"},
        {"ca_file": Path("missing.pem")},
    ],
)
def test_invalid_settings_are_rejected(change: Any) -> None:
    with pytest.raises(InvalidArgument):
        MailSettings(**change)


def build(subject="Hello", text="text", sender="orders@example.com"):
    request = email_pb2.SendMailRequest(mail_id="m1", to="a@b.test", subject=subject, text=text)
    return build_mail(request, sender)


@pytest.mark.parametrize(
    ("subject", "text"),
    [
        ("Plain", "a=b\n.\nFrom here\n"),
        ("Grüße " * 30 + "!", "Größe = 5 €  \n日本語\n"),
        ("x" * 200, "y" * 3000 + "\n"),
        ("many words " * 17 + "!", "nul \0\n"),
    ],
)
def test_text_survives_encoding(subject, text):
    data = bytes(build(subject, text, "Café Ltd <orders@example.com>"))
    assert data.isascii()
    assert max(map(len, data.splitlines())) <= 998
    mail = message_from_bytes(data, policy=policy.default)
    assert (mail["Subject"].strip(), mail.get_content()) == (subject, text)
    assert mail["From"] == "Café Ltd <orders@example.com>"


async def test_connections_are_reused_within_their_limits(monkeypatch):
    monkeypatch.setattr(connections, "IDLE_S", 3600.0)
    monkeypatch.setattr(connections, "IDLE_CONNECTIONS_MAX", 1)
    monkeypatch.setattr(connections, "MAILS_PER_CONNECTION", 3)
    handler, sessions = MailServer(), []

    def accept():
        sessions.append(SMTP(handler, hostname="mail"))
        return sessions[-1]

    server = await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0)
    pool = connections.SmtpConnections(MailSettings())
    send = partial(pool.send, "127.0.0.1", server.sockets[0].getsockname()[1], build(), 30)
    await asyncio.gather(send(), send())  # one of the two stays open
    await send()
    await send()
    assert len(sessions) == 2
    await send()
    assert len(sessions) == 3
    sessions[-1].transport.close()
    for _ in range(3):
        await send()
    assert (len(sessions), len(handler.mails)) == (4, 8)
    server.close()


async def test_a_cancellation_at_any_step_ends_the_send(monkeypatch):
    """A lost cancellation would keep a background task, and so its process, from stopping."""
    monkeypatch.setattr(connections, "IDLE_CONNECTIONS_MAX", 0)
    handler, sessions = MailServer(), []

    def accept():
        sessions.append(SMTP(handler, hostname="mail"))
        return sessions[-1]

    async with await asyncio.get_running_loop().create_server(accept, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        for steps in range(40):
            pool = connections.SmtpConnections(MailSettings())
            sending = asyncio.create_task(pool.send("127.0.0.1", port, build(), 30))
            for _ in range(steps):
                await asyncio.sleep(0)
            was_running = sending.cancel()
            await asyncio.wait([sending])
            assert sending.cancelled() == was_running, steps
        await until(lambda: not any(each.transport for each in sessions), "all sessions end")
