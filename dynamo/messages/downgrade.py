"""The form of a message for a link whose protocol lacks some of its fields.

A release closes the link on a message with a field that it does not know.
"""

from dynamo.messages.archive import LOG_PAGE, LOG_POSITION, split_stream
from dynamo.messages.batch import BATCH_GET, BATCH_RESPONSE, REPLICA_RECORDS
from dynamo.messages.kv import GET, REPLICA_RECORD, REPLICA_REFUSED
from dynamo.messages.query import QUERY
from dynamo.messages.registry import SPECS, Message
from dynamo.messages.snapshot import SNAPSHOT_PAGE
from dynamo.messages.strong import STRONG_TOUCH
from dynamo.messages.ttl import GET_AND_TOUCH, TOUCH
from dynamo.model.causal_history import Dot
from dynamo.model.keys import is_register_key
from dynamo.model.types import Actor, ItemKey
from dynamo.protocol import V_OPTIONAL_FIELDS, V_TOUCH_IDS
from dynamo.records.codec import decode_record, encode_record, has_stripped_value, has_valid_digest
from dynamo.records.record import is_stripped

_WITH_PR = (GET, BATCH_GET, QUERY, TOUCH, GET_AND_TOUCH)
STRIPPED = "the value has expired here; read through a coordinator"
_ALIAS = "~"
"""Sorts after every node name. Of the dots of one write, readers take the first."""


def drop_new_fields(message: Message) -> Message:
    """Return a message as protocols 9 to 11 have it. One that has that form is unchanged."""
    if message[0] == BATCH_RESPONSE:
        return (*message[:2], tuple(map(drop_new_fields, message[2])))
    spec = SPECS.get(message[0])
    if spec is None or not spec.absent:
        return message
    return message[: len(spec.types) - len(spec.absent)]


def downgrade_request(request: Message, protocol: int) -> Message:
    """Return a request as a protocol before 18 has it."""
    if protocol < V_TOUCH_IDS and request[0] in (TOUCH, GET_AND_TOUCH, STRONG_TOUCH):
        return drop_new_fields(request)
    return request[:-1] if request[0] in _WITH_PR else request


def downgrade_for_client(protocol: int, message: Message) -> Message:
    """Return a message for a client before protocol 14, which cannot merge stripped values.

    Its direct read of one is refused, so it asks another owner or a coordinator.
    """
    if message[0] in (SNAPSHOT_PAGE, LOG_PAGE):
        rows = tuple([(key, _alias_stripped(key, data)) for key, data in message[2]])
        return (*message[:2], rows, *message[3:])
    if message[0] == LOG_POSITION:  # Its archiver would take each lease for another log.
        return (*message[:4], split_stream(message[4])[0], *message[5:])
    if message[0] == REPLICA_RECORD and has_stripped_value(message[2]):
        return REPLICA_REFUSED, message[1], STRIPPED
    if message[0] == REPLICA_RECORDS:
        kind, id, found, refused = message
        if stripped := {at for at, data in enumerate(found) if has_stripped_value(data)}:
            kept = tuple([None if at in stripped else data for at, data in enumerate(found)])
            return kind, id, kept, tuple(sorted(stripped.union(refused)))
    return drop_new_fields(message) if protocol < V_OPTIONAL_FIELDS else message


def _alias_stripped(key: ItemKey, data: bytes) -> bytes:
    """Give each stripped value another dot, like a retry of the same write.

    An earlier merge drops two values that differ under one dot, but keeps both attempts of a write.
    Omitting the value instead would revive those that it has beaten under `lww`.
    """
    if is_register_key(key) or not has_stripped_value(data) or not has_valid_digest(data):
        return data
    record = decode_record(data)
    history, values = record.history, set(record.values)
    for value in record.values:
        if is_stripped(record, value) and not value.actor.startswith(_ALIAS):
            alias = value._replace(actor=Actor(f"{_ALIAS}{value.actor}.{value.counter}"), counter=1)
            history = history.without([Dot(value.actor, value.counter)])
            history = history.with_lone_dot(alias.actor, alias.counter)
            values = values - {value} | {alias}
    return encode_record(record._replace(history=history, values=tuple(sorted(values))))
