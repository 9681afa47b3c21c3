"""The methods of `dynamo.v1.Tables`: an order goes through the door, its verdict becomes a status.

What may be ordered is decided in dynamo.model.schema. Calls are counted and bounded by `KvService`.
"""

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.messages.membership import ADMIN_REQUEST, AdminRequest, AdminResponse
from dynamo.model.schema import SettlingTable
from dynamo_node.api.grpc.kv import (
    RETRY_AFTER_MS,
    AnyRequest,
    AnyResponse,
    Context,
    KvService,
    abort,
    unknown_table,
)
from dynamo_protos import tables_pb2, tables_pb2_grpc

ORDER_MS = 5000
"""For an order without a deadline: longer than a node tries to have it decided."""
UNBOUNDED = ("value_bytes_max", "siblings_max", "ttl")
"""Fields of which a table may have none; protobuf says that as 0, or empty."""


class TablesService(tables_pb2_grpc.TablesServicer):
    """The servicer."""

    def __init__(self, service: KvService) -> None:
        self._service = service

    async def Create(
        self,
        request: tables_pb2.TableOrder,
        context: Context[tables_pb2.TableOrder, tables_pb2.Table],
    ) -> tables_pb2.Table:
        """One more table."""
        await self._order(context, "create table", request.name, _options(request.fields))
        return await self._described(context, request.name)

    async def Alter(
        self,
        request: tables_pb2.TableOrder,
        context: Context[tables_pb2.TableOrder, tables_pb2.Table],
    ) -> tables_pb2.Table:
        """Other values of its fields."""
        await self._order(context, "alter table", request.name, _options(request.fields))
        return await self._described(context, request.name)

    async def Drop(
        self,
        request: tables_pb2.DropTableRequest,
        context: Context[tables_pb2.DropTableRequest, tables_pb2.DropTableResponse],
    ) -> tables_pb2.DropTableResponse:
        """One table less."""
        await self._order(context, "drop table", request.name, request.id)
        return tables_pb2.DropTableResponse()

    async def List(
        self,
        request: tables_pb2.ListTablesRequest,
        context: Context[tables_pb2.ListTablesRequest, tables_pb2.ListTablesResponse],
    ) -> tables_pb2.ListTablesResponse:
        """All that are in force here."""
        self._service.entered(context)
        return tables_pb2.ListTablesResponse(tables=map(_table, self._service.door.tables()))

    async def Describe(
        self,
        request: tables_pb2.DescribeTableRequest,
        context: Context[tables_pb2.DescribeTableRequest, tables_pb2.Table],
    ) -> tables_pb2.Table:
        """One of them."""
        self._service.entered(context)
        return await self._described(context, request.name)

    async def _order(
        self, context: Context[AnyRequest, AnyResponse], action: str, *fields: object
    ) -> None:
        """Return if it was carried out, else end the call."""
        deadline_ms = self._service.entered(context, ORDER_MS)
        answer = await self._service.asked(
            AdminRequest(ADMIN_REQUEST, 0, action, 0, fields), deadline_ms
        )
        if not isinstance(answer, AdminResponse):
            await abort(context, answer, "")
        if answer.verdict != "won":
            await abort(context, _failure(answer), "")

    async def _described(
        self, context: Context[AnyRequest, AnyResponse], name: str
    ) -> tables_pb2.Table:
        if (table := self._service.door.table_by_name(name)) is None:
            await abort(context, unknown_table(name), None)
        return _table(table)


def _failure(answer: AdminResponse) -> Failure:
    if answer.verdict == "refused":
        return Failure(Code.INVALID_REQUEST, answer.text)
    is_open = answer.verdict == "open"
    return Failure(Code.NOT_SERVING, answer.text, unknown=is_open, retry_after_ms=RETRY_AFTER_MS)


def _options(fields: tables_pb2.TableFields) -> dict[str, object]:
    """Those that are set, by name."""
    return {
        field.name: (value or None) if field.name in UNBOUNDED else value
        for field, value in fields.ListFields()
    }


def _table(table: TableConfig) -> tables_pb2.Table:
    names = tables_pb2.TableFields.DESCRIPTOR.fields_by_name
    fields = tables_pb2.TableFields(**{name: getattr(table, name) for name in names})
    settling = isinstance(table, SettlingTable)
    return tables_pb2.Table(name=table.name, id=table.id, fields=fields, settling=settling)
