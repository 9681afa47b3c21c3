"""The servicer of `dynamo.v1.Tables`; `dynamo.model.schema` validates the commands."""

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure
from dynamo.model.effective_tables import get_effective_settings
from dynamo.model.ignored_settings import describe_ignored
from dynamo.util.addresses import format_address
from dynamo_node.api.errors import to_error
from dynamo_node.api.grpc.calls import check_region_count, unary
from dynamo_node.api.grpc.transactions.servicer import TransactionsServicer
from dynamo_node.api.service import ApiService, start_countdown
from dynamo_protos import tables_pb2, tables_pb2_grpc

COMMAND_TIMEOUT_MS = 5000
"""The default deadline of a schema change; longer than one proposal lasts."""
_NULLABLE_FIELDS = ("value_bytes_max", "siblings_max", "ttl", "codec")
"""Settings that a request clears by sending 0 or an empty string."""


class TablesServicer(tables_pb2_grpc.TablesServicer):
    """Translates schema changes to admin commands."""

    def __init__(self, api: ApiService, transactions: TransactionsServicer) -> None:
        self.api, self._transactions = api, transactions

    @unary(default_ms=COMMAND_TIMEOUT_MS)
    async def Create(self, request: tables_pb2.TableOrder, timeout_ms: int) -> tables_pb2.Table:
        """Create a table and return its settings."""
        name, settings = _parse_command(request)
        await self.api.change_table("create", name, settings, timeout_ms)
        return _render_change(self.api.find_table(name), settings)

    @unary(default_ms=COMMAND_TIMEOUT_MS)
    async def Alter(self, request: tables_pb2.TableOrder, timeout_ms: int) -> tables_pb2.Table:
        """Change the settings that the request contains."""
        name, settings = _parse_command(request)
        regions = tuple((each.region, each.replicas) for each in request.fields.regions)
        left_ms = start_countdown(timeout_ms)
        if regions and await self._transactions.move_items(name, regions, timeout_ms):
            del settings["regions"]
            if not settings:
                return _render_table(self.api.find_table(name))
        await self.api.change_table("alter", name, settings, left_ms())
        return _render_change(self.api.find_table(name), settings)

    @unary(default_ms=COMMAND_TIMEOUT_MS)
    async def Drop(
        self, request: tables_pb2.DropTableRequest, timeout_ms: int
    ) -> tables_pb2.DropTableResponse:
        """Remove a table and its data."""
        await self.api.change_table("drop", request.name, {"id": request.id}, timeout_ms)
        return tables_pb2.DropTableResponse()

    @unary()
    async def List(
        self, request: tables_pb2.ListTablesRequest, timeout_ms: int
    ) -> tables_pb2.ListTablesResponse:
        """Return the tables that this node knows."""
        return tables_pb2.ListTablesResponse(tables=map(_render_table, self.api.node.tables()))

    @unary()
    async def Describe(
        self, request: tables_pb2.DescribeTableRequest, timeout_ms: int
    ) -> tables_pb2.Table:
        """Return one table's settings."""
        return _render_table(self.api.find_table(request.name))

    @unary()
    async def DescribeCluster(
        self, request: tables_pb2.DescribeClusterRequest, timeout_ms: int
    ) -> tables_pb2.ClusterDescription:
        """Return the members as this node knows them."""
        status = self.api.status
        if status is None:
            raise to_error(Failure(Code.NOT_SERVING, "this server belongs to no cluster"))
        rings, addresses = status.rings, status.addresses
        names = dict.fromkeys(region.name for ring in rings.both for region in ring.regions)
        description = tables_pb2.ClusterDescription(node=status.me, regions=names)
        for node in rings.members:
            region, port = rings.region_of(node), status.find_grpc_port(node)
            is_known = port and node in addresses
            description.members.add(
                name=node,
                region=region.name if region else "",
                grpc_address=format_address(addresses[node][0], port) if is_known else "",
                reachable=node == status.me or status.is_linked(node),
            )
        return description


def _parse_command(request: tables_pb2.TableOrder) -> tuple[str, dict[str, object]]:
    check_region_count(request.fields.regions)
    settings: dict[str, object] = {
        field.name: (value or None) if field.name in _NULLABLE_FIELDS else value
        for field, value in request.fields.ListFields()
    }
    if regions := request.fields.regions:
        settings["regions"] = tuple((each.region, each.replicas) for each in regions)
    return request.name, settings


def _render_change(table: TableConfig, settings: dict[str, object]) -> tables_pb2.Table:
    response = _render_table(table)
    response.warning = describe_ignored(table, settings) or ""
    return response


def _render_table(table: TableConfig) -> tables_pb2.Table:
    names = {*tables_pb2.TableFields.DESCRIPTOR.fields_by_name} - {"regions", "quorum"}
    settings = get_effective_settings(table)
    fields = tables_pb2.TableFields(**{name: settings[name] for name in names})
    for region, replicas in table.regions:
        fields.regions.add(region=region, replicas=replicas)
    if table.regions:
        fields.quorum = "global" if table.is_global else "local"
    settling = table.is_settling
    return tables_pb2.Table(name=table.name, id=table.id, fields=fields, settling=settling)
