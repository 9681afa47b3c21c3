"""Show the items of transactional and DynamoDB tables as JSON."""

import json
from typing import Any, NamedTuple

from dynamo.errors import CannotDecode, DynamoError
from dynamo.transactions.expiry import find_expiry_ms
from dynamo.transactions.service.requests import decode
from dynamo.transactions.storage.envelope import are_small, decode_envelope, decode_image
from dynamo.transactions.table_model import DynamoDBModel, TableModel
from dynamo_node.api.console.views.values import (
    DECODED_BYTES,
    PREVIEW_CHARS_SHOWN,
    ValueText,
    shorten,
)

ITEM_CHARS_SHOWN = 20_000


class RegisterText(NamedTuple):
    """What one replica of an item holds."""

    preview: str
    has_intent: bool
    """Whether a transaction holds the item."""
    has_expired: bool = False


def name_item(model: TableModel, key: bytes, sort_key: bytes) -> tuple[bytes, bytes]:
    """Return an item's keys as they are typed into the Keys page."""
    if not isinstance(model, DynamoDBModel):
        return key, sort_key
    try:
        texts = model.format_keys(key, sort_key)
    except DynamoError, ValueError, ArithmeticError, IndexError:  # not written by a gateway
        return key, sort_key
    return texts[0].encode(), texts[1].encode()


def format_item(model: TableModel, payload: bytes) -> ValueText:
    """Return an encoded value as JSON, with a line for each attribute."""
    item = model.render_item(decode(payload))
    if isinstance(item, dict) and item:
        lines = [f"  {_dump(name)}: {_dump(value)}" for name, value in item.items()]
        text = "{\n" + ",\n".join(lines) + "\n}"
    else:
        text = _dump(item)
    encoding = "DynamoDB JSON" if isinstance(model, DynamoDBModel) else "JSON"
    return ValueText(text[:ITEM_CHARS_SHOWN], encoding, len(text) > ITEM_CHARS_SHOWN)


def preview_record(model: TableModel, payload: bytes) -> str:
    """Return one line for a list of items, without the key attributes that the list shows."""
    if len(payload) > DECODED_BYTES:
        return "(too large for a preview)"
    return _preview(model, decode(payload))


def preview_register(model: TableModel, payload: bytes, now_ms: int) -> RegisterText:
    """Describe the envelope that a replica has accepted."""
    has_expired = False
    try:
        envelope = decode_envelope(payload)
        if envelope.image is None:
            text = "(no value)"
        elif not are_small([envelope.image], DECODED_BYTES):
            text = "(too large for a preview)"
        else:
            value = decode_image(envelope.image)
            text = _preview(model, value)
            has_expired = find_expiry_ms(model.info.spec, value, now_ms) <= now_ms
    except CannotDecode as error:
        return RegisterText(str(error), False)
    return RegisterText(text, envelope.intent is not None, has_expired)


def _preview(model: TableModel, value: Any) -> str:
    item = model.render_item(value)
    if isinstance(model, DynamoDBModel) and isinstance(item, dict):
        keys = {each.name for each in model.schema.attributes}
        item = {name: each for name, each in item.items() if name not in keys}
    return shorten(_dump(item), PREVIEW_CHARS_SHOWN)


def _dump(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False)
