"""Translate CRDT changes and values between protobuf messages and the store's entries."""

from collections.abc import Sequence

from dynamo.crdt.documents import list_crdts
from dynamo.crdt.entries import (
    DEPTH_MAX,
    INTEGER_MAX,
    Change,
    Content,
    Entry,
    Kind,
    Path,
    Removal,
    check_change_count,
    encode_changes,
)
from dynamo.errors import InvalidRequest
from dynamo.records.codec import decode_document_value
from dynamo_protos import kv_pb2

_KINDS = {
    "count": Kind.COUNTER,
    "add": Kind.SET,
    "put": Kind.REGISTER,
    "enable": Kind.FLAG,
    "maximum": Kind.MAX,
    "minimum": Kind.MIN,
}
"""The CRDT type that each additive change applies to."""


def pack_changes(request: kv_pb2.ChangeRequest) -> bytes:
    """Return the request's changes as one write payload. Raises InvalidRequest."""
    has_single_change = bool(request.path) or request.WhichOneof("change") is not None
    if has_single_change and request.changes:
        raise InvalidRequest("set either `path` with one change or `changes`, not both")
    check_change_count(len(request.changes) or 1)
    changes = [_parse_change(each) for each in request.changes or [request]]
    if any(isinstance(change, Removal) for change in changes) and not request.context:
        raise InvalidRequest("`remove` and `clear` need a `context`; read the item first")
    return encode_changes(changes)


def _parse_change(message: kv_pb2.ChangeRequest | kv_pb2.PartChange) -> Change:
    if len(message.path) > DEPTH_MAX:
        raise InvalidRequest(f"a path has {len(message.path)} names, at most {DEPTH_MAX}")
    name, path = message.WhichOneof("change"), tuple(message.path)
    if name is None:
        raise InvalidRequest("the request has no change; set one, such as `count` or `add`")
    if name == "remove":
        return Removal(path, Kind.SET, message.remove)
    if name == "clear":
        if not message.clear:
            raise InvalidRequest("`clear` is false; set it to true or omit it")
        return Removal(path)
    content: Content = getattr(message, name)
    return Entry(path, _KINDS[name], content)


def render_fields(payloads: Sequence[bytes]) -> list[kv_pb2.Field]:
    """Return every field of a CRDT item."""
    return [
        _render_field(*part) for part in list_crdts(map(decode_document_value, payloads), bytes)
    ]


def _render_field(path: Path, kind: Kind, value: object) -> kv_pb2.Field:
    field = kv_pb2.Field(path=path)
    match kind, value:
        case Kind.SET, set():
            field.set.elements.extend(sorted(value))
        case Kind.COUNTER, int():
            field.counter = max(-INTEGER_MAX, min(value, INTEGER_MAX))  # the sum may exceed 64 bits
        case Kind.REGISTER, bytes():
            field.register = value
        case Kind.FLAG, bool():
            field.flag = value
        case Kind.MAX, int() | float():
            field.maximum = value
        case Kind.MIN, int() | float():
            field.minimum = value
    return field
