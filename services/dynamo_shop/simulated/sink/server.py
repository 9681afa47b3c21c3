"""The SMTP server in front of a mailbox."""

import asyncio
from pathlib import Path

from aiosmtpd.smtp import SMTP, Envelope, Session

from dynamo_shop.domain.errors import CannotServe, Full
from dynamo_shop.runtime.process import ready_file, stop_signal
from dynamo_shop.simulated.sink.mailbox import Mailbox

MAIL_BYTES_MAX = 1 << 20


class _Handler:
    """What `aiosmtpd` calls."""

    def __init__(self, mailbox: Mailbox) -> None:
        self._mailbox = mailbox

    async def handle_DATA(self, server: SMTP, session: Session, envelope: Envelope) -> str:
        """The answer to a whole mail."""
        assert isinstance(envelope.content, bytes), "the server does not decode"
        try:
            count = self._mailbox.keep(envelope.content)
        except (Full, OSError) as error:
            return f"452 not kept: {error}"
        return f"250 kept; it came {count} times"


async def serve_mailbox(directory: Path, host: str, port: int, ready: Path | None) -> None:
    """Take mails until a signal. Raises CannotServe, OSError."""
    stop, mailbox = stop_signal(), Mailbox(directory)
    async with await smtp_server(mailbox, host, port) as server:
        with ready_file(ready, host, server.sockets[0].getsockname()[1]):
            await stop


async def smtp_server(mailbox: Mailbox, host: str, port: int) -> asyncio.Server:
    """Listen and answer. Raises CannotServe."""
    loop, handler = asyncio.get_running_loop(), _Handler(mailbox)

    def connected() -> SMTP:
        return SMTP(handler, data_size_limit=MAIL_BYTES_MAX, hostname="sink.invalid")

    try:
        return await loop.create_server(connected, host, port)
    except OSError as error:
        raise CannotServe(f"{host}:{port} cannot be used for mails: {error.strerror}") from error
