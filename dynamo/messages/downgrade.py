"""The form of a message for a link whose protocol lacks some of its fields.

Releases before protocol 12 close the link on a message with a field that they do not know.
"""

from dynamo.messages.batch import BATCH_RESPONSE
from dynamo.messages.registry import SPECS, Message


def drop_new_fields(message: Message) -> Message:
    """Return a message as protocols 9 to 11 have it. One that has that form is unchanged."""
    if message[0] == BATCH_RESPONSE:
        return (*message[:2], tuple(map(drop_new_fields, message[2])))
    spec = SPECS.get(message[0])
    if spec is None or not spec.absent:
        return message
    return message[: len(spec.types) - len(spec.absent)]
