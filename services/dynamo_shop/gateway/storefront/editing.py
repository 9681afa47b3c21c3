"""Staff forms that edit stored values: concurrent edits, field errors and uploaded images.

A form carries a digest of each value that it showed. On submission, a field that its sender left
alone takes the stored value, and one that two people changed is refused
(design/shop.md#staff-forms).
"""

import base64
import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from google.protobuf.message import Message

from dynamo.toolkit.process.offload import run_aside
from dynamo_shop.domain.errors import InvalidArgument
from dynamo_shop.domain.ids import hash_message
from dynamo_shop.domain.products.photos import prepare_photo
from dynamo_shop.gateway.errors import HttpError, invalid
from dynamo_shop.gateway.storefront.forms import Form
from dynamo_shop.gateway.storefront.page import Handler, Page, declare_staff_page, find_route
from dynamo_shop.gateway.storefront.view import View

UPLOAD_MEDIA = find_route("POST /api/admin/media")
IMAGE_BYTES_MAX, FORM_BYTES_MAX = 8 << 20, 11 << 20
SEEN = "seen"
"""The hidden field with the digests."""


class Values(dict[str, str]):
    """The stored texts of a form's fields, by name."""

    def __init__(self, texts: Mapping[str, str]) -> None:
        """Normalize the texts as a browser and `Form` do, so that an untouched field matches."""
        super().__init__(
            (name, text.replace("\r\n", "\n").replace("\r", "\n").strip())
            for name, text in texts.items()
        )

    @property
    def seen(self) -> str:
        return " ".join(f"{name}:{_digest(text)}" for name, text in self.items())


def merge_edits(form: Form, stored: Values) -> set[str]:
    """Bring the form up to date with others' edits, and return the fields that it changes.

    Raises HttpError for a conflict. The form then counts as having shown the stored values, so
    that sending it again replaces them.
    """
    seen = dict(pair.partition(":")[::2] for pair in form[SEEN].split())
    conflicts = {}
    for name, text in stored.items():
        shown = seen.get(name, _digest(""))
        if _digest(form[name]) == shown:
            form[name] = text
        elif _digest(text) != shown and form[name] != text:
            theirs = text.replace('"', "'")[:80] + ("…" if len(text) > 80 else "")
            change = f'changed this to "{theirs}"' if text else "cleared this"
            conflicts[name] = f"somebody else has {change}. Save again to replace their edit"
    form[SEEN] = stored.seen
    if conflicts:
        raise HttpError(409, "EDIT_CONFLICT", "somebody else has edited this", conflicts)
    return {name for name, text in stored.items() if form[name] != text}


def check_unchanged(name: str, shown: str, stored: str, typed: str) -> None:
    """Raise HttpError if a form with a single value would replace somebody else's edit."""
    if shown and stored not in (shown, typed):
        problem = f"somebody else has changed this to {stored}. Save again to replace it"
        raise HttpError(409, "EDIT_CONFLICT", problem, {name: problem})


def find_row(rows: Sequence[Message], key: str) -> int | None:
    """Return the index of the row with this `hash_message`."""
    return next((at for at, row in enumerate(rows) if hash_message(row) == key), None)


def take_edited_row(form: Form, rows: Sequence[Message]) -> int | None:
    """Return the index of the row that the form edits, or None if it adds one.

    Raises HttpError if the row has changed; the form then adds one.
    """
    at = find_row(rows, form["row"])
    if at is None and form["row"]:
        form["row"] = ""
        message = (
            "somebody else has changed or removed this entry. Check the list before you add it"
        )
        raise HttpError(409, "EDIT_CONFLICT", message)
    return at


def split_list(text: str) -> list[str]:
    """Split at commas, and drop blanks and repeats."""
    return list(dict.fromkeys(filter(None, map(str.strip, text.split(",")))))


def parse_fields(parsers: Mapping[str, Callable[[str], Any]]) -> dict[str, Any]:
    """Call each parser with its field's name. Raises HttpError with every field at fault."""
    values, problems = {}, dict[str, str]()
    for name, parse in parsers.items():
        try:
            values[name] = parse(name)
        except HttpError as error:
            problems |= error.fields
    if problems:
        raise invalid(problems)
    return values


def require_money(form: Form, currency_code: str, name: str) -> dict[str, str]:
    """Like `Form.parse_money`, but an empty field is an error."""
    if (money := form.parse_money(name, currency_code)) is None:
        raise invalid({name: "enter an amount; 0 means free"})
    return money


@contextmanager
def blame_stock_field(name: str) -> Iterator[None]:
    """Show the inventory's refusal of an adjustment at this field, with its numbers."""
    try:
        yield
    except HttpError as error:
        if error.reason in ("HELD", "OUT_OF_STOCK", "FULL"):
            raise invalid({name: str(error)}) from None
        raise


async def upload_image(view: View, name: str) -> str:
    """Store a form's image without metadata; return its media id, or "". Raises HttpError."""
    if not (data := view.form.files.get(name)):
        return ""
    if len(data) > IMAGE_BYTES_MAX:
        raise invalid({name: f"this file is too large; use at most {IMAGE_BYTES_MAX >> 20} MB"})
    try:
        data = await run_aside(prepare_photo, data)
    except InvalidArgument as error:
        raise invalid({name: str(error)}) from None
    media = await view.run(UPLOAD_MEDIA, data=base64.urlsafe_b64encode(data).decode())
    return str(media.media_id)


def declare_editor(path: str, show: Handler, save: Handler, files: int = 0) -> tuple[Page, Page]:
    """Declare a page and its form, which may be large."""
    form = declare_staff_page(f"POST {path}", save, show)
    return (
        declare_staff_page(f"GET {path}", show),
        form._replace(files=files, body_bytes_max=FORM_BYTES_MAX),
    )


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:12]
