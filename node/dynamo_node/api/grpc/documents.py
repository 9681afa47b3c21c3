"""Items that merge by themselves, between gRPC's messages and the store's entries."""

from collections.abc import Sequence

from dynamo.config import TableConfig
from dynamo.crdt.documents import parts
from dynamo.crdt.entries import (
    INTEGER_MAX,
    Change,
    Content,
    Entry,
    Kind,
    Path,
    Removal,
    packed_as_one,
)
from dynamo.errors import InvalidRequest
from dynamo.messages.kv import GetResponse
from dynamo.records.codec import decode_shown
from dynamo_protos import kv_pb2

COMES = {
    "count": Kind.COUNTER,
    "add": Kind.SET,
    "put": Kind.REGISTER,
    "enable": Kind.FLAG,
    "maximum": Kind.MAX,
    "minimum": Kind.MIN,
}
"""What a change of that name adds to."""


def change_of(request: kv_pb2.ChangeRequest) -> bytes:
    """The change as nodes take it, or all of them. Raises InvalidRequest."""
    alone = bool(request.path) or request.WhichOneof("change") is not None
    if alone and request.changes:
        raise InvalidRequest("the request says one change and several")
    changes = [_change_of(each) for each in request.changes or [request]]
    if any(isinstance(change, Removal) for change in changes) and not request.context:
        raise InvalidRequest("what was seen is taken out: `context` says what that is")
    return packed_as_one(changes)


def _change_of(said: kv_pb2.ChangeRequest | kv_pb2.PartChange) -> Change:
    name, path = said.WhichOneof("change"), tuple(said.path)
    if name is None:
        raise InvalidRequest("the request says no change")
    if name == "remove":
        return Removal(path, Kind.SET, said.remove)
    if name == "clear":
        if not said.clear:
            raise InvalidRequest("`clear` is true or left out")
        return Removal(path)
    content: Content = getattr(said, name)
    return Entry(path, COMES[name], content)


def response_of(table: TableConfig, answer: GetResponse) -> kv_pb2.GetResponse:
    """An item that was read: its values, or its parts if it merges by itself."""
    found, context = bool(answer.payloads), answer.context
    if table.conflict_rule == "crdt":
        return kv_pb2.GetResponse(found=found, fields=fields_of(answer.payloads), context=context)
    return kv_pb2.GetResponse(found=found, values=answer.payloads, context=context)


def fields_of(payloads: Sequence[bytes]) -> list[kv_pb2.Field]:
    """All parts of an item that was read."""
    return [_field(*part) for part in parts(map(decode_shown, payloads), bytes)]


def _field(path: Path, kind: Kind, value: object) -> kv_pb2.Field:
    field = kv_pb2.Field(path=path)
    match kind, value:
        case Kind.SET, set():
            field.set.elements.extend(sorted(value))
        case Kind.COUNTER, int():
            field.counter = max(-INTEGER_MAX, min(value, INTEGER_MAX))  # it is a sum of such
        case Kind.REGISTER, bytes():
            field.register = value
        case Kind.FLAG, bool():
            field.flag = value
        case Kind.MAX, int() | float():
            field.maximum = value
        case Kind.MIN, int() | float():
            field.minimum = value
    return field
