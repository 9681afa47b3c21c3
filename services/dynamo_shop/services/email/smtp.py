"""Connections to the mail server. Each sends one email at a time, and is reused for a while."""

import asyncio
import ssl
from contextlib import suppress
from email.message import Message
from email.utils import parseaddr

import aiosmtplib

from dynamo_shop.domain.crypto.outgoing_tls import allow_plain_authorities
from dynamo_shop.services.email.settings import MailSettings, SmtpTls, domain_of

IDLE_S = 2.0
"""How long an unused connection stays open. Lowering it adds handshakes and logins."""
IDLE_CONNECTIONS_MAX = 8
MAILS_PER_CONNECTION = 100
"""Servers commonly refuse more."""


class SmtpConnections:
    def __init__(self, settings: MailSettings) -> None:
        self._settings, self._sender = settings, parseaddr(settings.sender)[1]
        self._idle: list[tuple[aiosmtplib.SMTP, int, asyncio.TimerHandle]] = []
        """Open connections, each with the number of its emails and the timer that closes it."""

    async def send(self, host: str, port: int, mail: Message, timeout_s: float) -> None:
        """Raises SMTPException or OSError."""
        async with asyncio.timeout(timeout_s):
            if self._idle:
                connection, sent, timer = self._idle.pop()
                timer.cancel()
                with suppress(aiosmtplib.SMTPServerDisconnected):  # the server closed it meanwhile
                    await self._send_on(connection, sent, mail)
                    return
            settings = self._settings
            connection = aiosmtplib.SMTP(
                hostname=host,
                port=port,
                local_hostname=domain_of(settings.sender),
                username=settings.user or None,
                password=settings.password or None,
                use_tls=settings.tls is SmtpTls.IMPLICIT,
                start_tls=settings.start_tls,
                tls_context=await asyncio.to_thread(self._load_authorities),
                timeout=None,
            )
            await self._send_on(connection, 0, mail)

    def _load_authorities(self) -> ssl.SSLContext:
        return allow_plain_authorities(ssl.create_default_context(cafile=self._settings.ca_file))

    async def _send_on(self, connection: aiosmtplib.SMTP, sent: int, mail: Message) -> None:
        try:
            if not sent:
                await connection.connect()
            await connection.sendmail(self._sender, [mail["To"]], bytes(mail))
        except BaseException:
            connection.close()
            raise
        if sent + 1 >= MAILS_PER_CONNECTION or len(self._idle) >= IDLE_CONNECTIONS_MAX:
            _hang_up(connection)
        else:
            timer = asyncio.get_running_loop().call_later(IDLE_S, self._close_idle, connection)
            self._idle.append((connection, sent + 1, timer))

    def _close_idle(self, connection: aiosmtplib.SMTP) -> None:
        self._idle = [each for each in self._idle if each[0] is not connection]
        _hang_up(connection)


def _hang_up(connection: aiosmtplib.SMTP) -> None:
    """Send QUIT without waiting for the response, which changes nothing."""
    if connection.protocol is not None and connection.is_connected:
        connection.protocol.write(b"QUIT\r\n")
    connection.close()
