"""Converts table definitions from and to their messages."""

from typing import Any

from dynamo.errors import InvalidRequest
from dynamo.transactions.schema import (
    COMPOSITE_FIELDS_MAX,
    INDEXES_MAX,
    Composite,
    Field,
    FieldType,
    Index,
    LogInfo,
    TableInfo,
    TableSpec,
)
from dynamo.transactions.service.requests import compute_spec_etag
from dynamo.transactions.upkeep.lifecycle import METADATA_BYTES_MAX
from dynamo_node.api.grpc.calls import get_optional
from dynamo_node.api.grpc.transactions.values import ValueConverter, check_path
from dynamo_protos import transactions_pb2 as pb


async def parse_spec(spec: pb.TxTableSpec) -> TableSpec:
    """Return a spec with encoded metadata. Raises InvalidRequest."""
    if len(spec.indexes) > INDEXES_MAX:
        raise InvalidRequest(f"spec.indexes can have {INDEXES_MAX} elements")
    indexes = [
        Index(each.name, _parse_key(each, "partition"), _parse_key(each, "sort"))
        for each in spec.indexes
    ]
    metadata = await ValueConverter().parse(spec.metadata, "spec.metadata", METADATA_BYTES_MAX)
    expiry = _parse_field(spec.expiry, "number") if spec.HasField("expiry") else None
    if expiry is not None and expiry.bytes_max is not None:
        raise InvalidRequest("spec.expiry has no size limit; omit its bytes_max")
    return TableSpec(tuple(indexes), spec.change_log, expiry, metadata)


async def render_table(info: TableInfo) -> pb.TxTable:
    indexes = [
        pb.TxIndex(name=name, partition=_render_field(partition), sort=_render_field(sort))
        for name, partition, sort in info.spec.indexes
    ]
    expiry = _render_field(info.spec.expiry)
    table = pb.TxTable(
        name=info.name,
        id=info.id,
        state=info.state,
        created_ms=info.created_ms,
        spec=pb.TxTableSpec(indexes=indexes, change_log=info.spec.change_log, expiry=expiry),
        building=sorted(info.building),
        logs=map(render_log, info.logs),
        etag=compute_spec_etag(info.spec, info.id),
    )
    await ValueConverter().render(info.spec.metadata, table.spec.metadata)
    return table


def render_log(log: LogInfo) -> pb.TxLog:
    return pb.TxLog(
        table=log.table, id=log.id, state=log.state, shards=log.shards, created_ms=log.created_ms
    )


def _parse_key(index: pb.TxIndex, name: str) -> Field | Composite | None:
    key = get_optional(index, name)
    if key is None or not key.fields:
        return key and _parse_field(key)
    if key.path or key.type or key.HasField("bytes_max") or len(key.fields) > COMPOSITE_FIELDS_MAX:
        raise InvalidRequest(
            f"an index's {name} has either a path or up to {COMPOSITE_FIELDS_MAX} fields"
        )
    return Composite(tuple(map(_parse_field, key.fields)))


def _parse_field(field: Any, default_type: FieldType = "string") -> Field:
    if field.fields:
        raise InvalidRequest("only an index's partition and sort can have fields; give a path")
    check_path(field.path, "a field's path")
    return Field(tuple(field.path), field.type or default_type, get_optional(field, "bytes_max"))


def _render_field(field: Any) -> pb.TxField | None:
    if isinstance(field, Composite):
        return pb.TxField(fields=filter(None, map(_render_field, field.fields)))
    return field and pb.TxField(path=field.path, type=field.type, bytes_max=field.bytes_max)
