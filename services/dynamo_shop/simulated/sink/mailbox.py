"""Mails in a directory: one file for each Message-ID, however often it comes.

    <o1@shop.invalid> ─▶ o1@shop.invalid.eml:   X-Deliveries: 2, then the mail as it came last

Who sends mails repeats one whose answer was lost; a reader's program that knows the id shows it
once, and so does this directory. The count tells how often it came.
"""

import hashlib
import re
from email import message_from_bytes
from pathlib import Path

from dynamo_shop.domain.errors import Full

MAILS_MAX = 100_000
"""Raising it: larger directories, which are read whole at the start."""

_COUNT = b"X-Deliveries: "
_SAFE = re.compile(r"<([A-Za-z0-9_-][A-Za-z0-9._@-]{0,199})>")


class Mailbox:
    """The mails of one directory, which one process writes."""

    def __init__(self, directory: Path) -> None:
        """Made if there is none. Raises OSError."""
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)
        self.names = {file.name for file in directory.glob("*.eml")}
        """Of the files that are there."""

    def keep(self, mail: bytes) -> int:
        """How often this mail has come by now. Raises Full, OSError."""
        name = file_name(message_from_bytes(mail).get("Message-ID", ""), mail)
        if name not in self.names and len(self.names) >= MAILS_MAX:
            raise Full(f"{self._directory} has {MAILS_MAX:,} mails; remove some")
        file, count = self._directory / name, 1
        if name in self.names and file.exists():
            count += deliveries(file)
        fresh = file.with_suffix(".new")
        fresh.write_bytes(b"%b%d\r\n%b" % (_COUNT, count, mail))
        fresh.replace(file)
        self.names.add(name)
        return count


def deliveries(file: Path) -> int:
    """How often the mail of a file came."""
    with file.open("rb") as mail:
        return int(mail.readline().removeprefix(_COUNT))


def file_name(message_id: str, mail: bytes) -> str:
    """The id itself where it can be a file's name, else a hash of what there is."""
    if known := _SAFE.fullmatch(message_id.strip()):
        return f"{known[1]}.eml"
    return f"{hashlib.sha256(message_id.encode() or mail).hexdigest()}.eml"
