"""The form of a message for a link whose protocol lacks some of its fields.

Releases before protocol 12 close the link on a message with a field that they do not know.
"""

from dynamo.messages.batch import BATCH_RESPONSE, REPLICA_RECORDS
from dynamo.messages.kv import REPLICA_RECORD, REPLICA_REFUSED
from dynamo.messages.registry import SPECS, Message
from dynamo.protocol import PROTOCOL_12
from dynamo.records.codec import has_stripped_value

STRIPPED = "the value has expired here; read through a coordinator"


def drop_new_fields(message: Message) -> Message:
    """Return a message as protocols 9 to 11 have it. One that has that form is unchanged."""
    if message[0] == BATCH_RESPONSE:
        return (*message[:2], tuple(map(drop_new_fields, message[2])))
    spec = SPECS.get(message[0])
    if spec is None or not spec.absent:
        return message
    return message[: len(spec.types) - len(spec.absent)]


def downgrade_for_client(protocol: int, message: Message) -> Message:
    """Return a message for a client before protocol 14, which cannot merge stripped values.

    Its direct read of one is refused, so it asks another owner or a coordinator.
    """
    if message[0] == REPLICA_RECORD and has_stripped_value(message[2]):
        return REPLICA_REFUSED, message[1], STRIPPED
    if message[0] == REPLICA_RECORDS:
        kind, id, found, refused = message
        if stripped := {at for at, data in enumerate(found) if has_stripped_value(data)}:
            kept = tuple([None if at in stripped else data for at, data in enumerate(found)])
            return kind, id, kept, tuple(sorted(stripped.union(refused)))
    return drop_new_fields(message) if protocol < PROTOCOL_12 else message
