"""Fast constructors for hot-path tuples, bypassing NamedTuple.__new__ (dynamo.util.tuples)."""

from dynamo.messages.batch import BatchPut, BatchWriteFields
from dynamo.messages.events import Ack, Broadcast, Send, Source
from dynamo.messages.kv import (
    PUT,
    PUT_RESPONSE,
    REPLICA_DIGEST,
    REPLICA_PUT,
    REPLICA_RECORD,
    REPLICA_STORED,
    Put,
    PutResponse,
    ReplicaDigest,
    ReplicaPut,
    ReplicaRecord,
    ReplicaStored,
)
from dynamo.messages.registry import Message
from dynamo.model.types import ItemKey, NodeId, Stamp
from dynamo.util.tuples import new_tuple


def send(to: Source, message: Message) -> Send:
    return new_tuple(Send, (to, message))


def broadcast(to: tuple[NodeId, ...], message: Message) -> Broadcast:
    return new_tuple(Broadcast, (to, message))


def ack(source: Source, id: int, merged: bytes | None, whole: bool, requested_ms: float) -> Ack:
    return new_tuple(Ack, (source, id, merged, whole, requested_ms))


def unpack_put(batch: BatchPut, id: int, write: BatchWriteFields) -> Put:
    """Convert one write of a batch to a Put with the given id."""
    _, _, deadline_ms, epoch, table, _, w, strict = batch
    key, sort_key, context, payload, operation, retried, ttl_ms = write
    fields = (
        PUT, id, deadline_ms, epoch, table, key, sort_key,
        context, payload, operation, w, strict, retried, ttl_ms,
    )  # fmt: skip
    return new_tuple(Put, fields)


def put_response(id: int, context: bytes, stamp: Stamp, expires_ms: int) -> PutResponse:
    return new_tuple(PutResponse, (PUT_RESPONSE, id, context, stamp, expires_ms))


def replica_put(id: int, key: ItemKey, record: bytes, base: bytes) -> ReplicaPut:
    return new_tuple(ReplicaPut, (REPLICA_PUT, id, key, record, base))


def replica_stored(ids: tuple[int, ...], whole: bool) -> ReplicaStored:
    return new_tuple(ReplicaStored, (REPLICA_STORED, ids, whole))


def replica_record(id: int, record: bytes | None) -> ReplicaRecord:
    return new_tuple(ReplicaRecord, (REPLICA_RECORD, id, record))


def replica_digest(id: int, digest: bytes | None) -> ReplicaDigest:
    return new_tuple(ReplicaDigest, (REPLICA_DIGEST, id, digest))
