"""Who gets a mail and a parcel: what may be said of them, checked before anything is bought.

What is sold must be confirmed and told, so nothing may be refused then that was taken before.
"""

import email_validator

from dynamo_protos.shop import common_pb2
from dynamo_shop.domain.errors import Full, Refused

TEXT_CHARS_MAX = 320
"""Of an address's lines and an email: the longest address that mail knows."""

# The mail server decides what is deliverable: test and intranet shops use .test, .local and so on.
email_validator.SPECIAL_USE_DOMAIN_NAMES.clear()


def check_texts(email: str, address: common_pb2.Address) -> None:
    """Raise Full if one is too long to be kept."""
    for text in (email, *(value for _, value in address.ListFields())):
        if len(text) > TEXT_CHARS_MAX:
            raise Full(f"a text of {len(text):,} characters is above {TEXT_CHARS_MAX}")


def check_email(field: str, email: str) -> None:
    """Raise Refused unless every mail server can be given this address, and only this one."""
    problem = f"{field} is no address for a mail"
    # A mail header would decode "=?" as the start of an encoded word, changing the recipient.
    if not email.isascii() or "=?" in email:
        raise Refused(field, f'{problem}: use ASCII without "=?", as in ann@example.com')
    try:
        email_validator.validate_email(
            email, check_deliverability=False, globally_deliverable=False
        )
    except email_validator.EmailNotValidError as error:
        raise Refused(field, f"{problem}: {error}") from None
