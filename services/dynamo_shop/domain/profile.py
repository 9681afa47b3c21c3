"""The shop's profile: its validation, and the lines that identify the seller."""

import re
import unicodedata

from dynamo_protos.shop.config_pb2 import ShopProfile
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.recipients import check_email

DEFAULT_NAME = "Dynamo Shop"
"""Until staff choose one."""
LEGAL_PAGES = {
    "terms": "Terms of sale",
    "privacy": "Privacy policy",
    "returns": "Returns policy",
    "imprint": "Legal notice",
}
"""The title of each page, by its name in `/legal/NAME`."""
LINE_CHARS_MAX, ADDRESS_LINES_MAX, PAGE_CHARS_MAX = 200, 8, 50_000

_LINES = ("name", "tagline", "legal_name", "tax_id", "registration", "email", "phone")


def check_profile(profile: ShopProfile) -> None:
    """Raises InvalidArgument."""
    for field in _LINES:
        _check_line(field, getattr(profile, field))
    if "=?" in profile.name:  # a From header would decode it
        raise InvalidArgument("name", 'name must not contain "=?"')
    for field in ("address", "return_address"):
        if len(lines := getattr(profile, field).split("\n")) > ADDRESS_LINES_MAX:
            raise InvalidArgument(field, f"{field} must have at most {ADDRESS_LINES_MAX} lines")
        for line in lines:
            _check_line(field, line)
    if profile.email:
        check_email("email", profile.email)
    if not re.fullmatch("([0-9a-f]{64})?", profile.logo_media_id):
        raise InvalidArgument("logo_media_id", "invalid logo_media_id; get one by uploading a file")
    for name, text in profile.legal_pages.items():
        if name not in LEGAL_PAGES:
            message = f"unknown page {name[:20]!r}; choose from {', '.join(LEGAL_PAGES)}"
            raise InvalidArgument("legal_pages", message)
        if len(text) > PAGE_CHARS_MAX:
            message = f"the page has {len(text):,} characters; use at most {PAGE_CHARS_MAX:,}"
            raise InvalidArgument(f"legal_pages.{name}", message)


def describe_business(profile: ShopProfile) -> list[str]:
    """Return the seller's name, address, ids and contacts as lines; none for an empty profile."""
    lines = [
        profile.legal_name or profile.name,
        *profile.address.split("\n"),
        profile.tax_id and f"Tax ID: {profile.tax_id}",
        profile.registration,
        profile.email,
        profile.phone,
    ]
    return [line.strip() for line in lines if line.strip()]


def describe_return_address(profile: ShopProfile) -> list[str]:
    """Return the label of a returned parcel as lines; none if the shop has no address."""
    text = profile.return_address.strip()
    if not text and profile.address.strip():
        text = f"{profile.legal_name or profile.name}\n{profile.address}"
    return [line.strip() for line in text.split("\n") if line.strip()]


def list_legal_pages(profile: ShopProfile) -> dict[str, str]:
    """Return the title of each page that has a text, by its path."""
    pages = profile.legal_pages
    return {f"/legal/{name}": title for name, title in LEGAL_PAGES.items() if pages.get(name)}


def _check_line(field: str, text: str) -> None:
    if len(text) > LINE_CHARS_MAX:
        message = f"{field} has {len(text):,} characters; use at most {LINE_CHARS_MAX} in a line"
        raise InvalidArgument(field, message)
    if any(unicodedata.category(char) in ("Cc", "Zl", "Zp") for char in text):
        raise InvalidArgument(field, f"{field} must not contain control characters")
