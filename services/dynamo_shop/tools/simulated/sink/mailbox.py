"""Save emails as one file per Message-ID, deduplicating retries as a mail client would.

<o1@shop.invalid> ─▶ o1@shop.invalid.eml:   "X-Deliveries: 2", then the latest copy
"""

import hashlib
import re
from email.parser import BytesHeaderParser
from pathlib import Path

from dynamo.toolkit.process.files import create_private_directory, open_private, restrict_to_owner
from dynamo_shop.domain.errors import LimitExceeded

MAILS_MAX = 100_000
"""Raising it slows startup, which lists the directory."""

_HEADERS = BytesHeaderParser()
_COUNT = b"X-Deliveries: "
_SAFE = re.compile(r"<([A-Za-z0-9_-][A-Za-z0-9._@-]{0,199})>")


class Mailbox:
    """A directory of emails with a single writer."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        create_private_directory(directory)
        self.names = {file.name for file in directory.glob("*.eml")}
        for name in self.names:
            restrict_to_owner(directory / name)

    def save(self, mail: bytes) -> int:
        """Save an email and return its delivery count. Raises LimitExceeded or OSError."""
        name = file_name(_HEADERS.parsebytes(mail).get("Message-ID", ""), mail)
        if name not in self.names and len(self.names) >= MAILS_MAX:
            raise LimitExceeded(f"{self._directory} has {MAILS_MAX:,} mails; remove some")
        file, count = self._directory / name, 1
        if name in self.names and file.exists():
            count += deliveries(file)
        temporary = file.with_suffix(".new")
        with open(temporary, "wb", opener=open_private) as output:
            output.write(b"%b%d\r\n%b" % (_COUNT, count, mail))
        temporary.replace(file)
        self.names.add(name)
        return count


def deliveries(file: Path) -> int:
    """Read a saved email's delivery count."""
    with file.open("rb") as mail:
        return int(mail.readline().removeprefix(_COUNT))


def file_name(message_id: str, mail: bytes) -> str:
    """Use the Message-ID if it is a safe file name; otherwise hash it, or the email."""
    if match := _SAFE.fullmatch(message_id.strip()):
        return f"{match[1]}.eml"
    return f"{hashlib.sha256(message_id.encode() or mail).hexdigest()}.eml"
