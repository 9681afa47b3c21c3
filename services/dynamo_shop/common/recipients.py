"""Who gets a mail and a parcel: what may be said of them, checked before anything is bought.

What is sold must be confirmed and told, so nothing may be refused then that was taken before.
"""

import re

from dynamo_protos.shop import common_pb2
from dynamo_shop.common.errors import Full, Refused

TEXT_CHARS_MAX = 320
"""Of an address's lines and an email: the longest address that mail knows."""

_ATOM = r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~-]+"
DOT_ATOM = rf"(?!.*=\?){_ATOM}(?:\.{_ATOM})*"
"""Either side of an @ (RFC 5322, 3.2.3). Without `=?`: a header would decode what follows it."""
_EMAIL = re.compile(rf"{DOT_ATOM}@{DOT_ATOM}")


def check_texts(email: str, address: common_pb2.Address) -> None:
    """Raise Full if one is too long to be kept."""
    for text in (email, *(value for _, value in address.ListFields())):
        if len(text) > TEXT_CHARS_MAX:
            raise Full(f"a text of {len(text):,} characters is above {TEXT_CHARS_MAX}")


def check_email(field: str, email: str) -> None:
    """Raise Refused unless every mail server can be given this address, and only this one."""
    if not _EMAIL.fullmatch(email):
        raise Refused(field, f"{field} is no address for a mail: ASCII, as in ann@example.com")
