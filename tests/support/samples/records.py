"""Record builders for tests that only need older and newer versions."""

from dynamo.model.causal_history import History
from dynamo.model.keys import item_key
from dynamo.model.types import Actor, ItemKey, OperationId, Stamp, TableId
from dynamo.records.codec import encode_record
from dynamo.records.record import OVERWRITTEN, Record, Value, operation_id
from dynamo.ring.hashing import partition_of, token_of


def record(counter: int, payload: bytes = b"value", actor: str = "n1/a") -> bytes:
    """Encode the record left by `counter` sequential writes of one actor."""
    writer = Actor(actor)

    def operation(number: int) -> OperationId:
        return operation_id(number << 16, sum(actor.encode()), number)

    overwritten = {operation(number): OVERWRITTEN for number in range(max(1, counter - 7), counter)}
    value = Value(writer, counter, Stamp(counter << 16), operation(counter), payload)
    floor = max(0, counter - 8) << 16
    return encode_record(Record(History({writer: counter}, {}), floor, overwritten, (value,)))


def item(partitions: int, key: bytes, table: int = 1) -> ItemKey:
    """Return an item's storage key."""
    partition = partition_of(token_of(TableId(table), key), partitions)
    return item_key(partition, TableId(table), key, b"")
