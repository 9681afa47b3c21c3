"""Everything that an event acts on: the deployment, the applications and the backups so far."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager, closing
from random import Random
from typing import NamedTuple

from dynamo_bench.chaos.lifecycle.consumer import Consumer
from dynamo_bench.chaos.lifecycle.deployment import Deployment
from dynamo_bench.chaos.lifecycle.diagnosis import compare_with_clients
from dynamo_bench.chaos.lifecycle.load import TableLoad
from dynamo_bench.chaos.lifecycle.model import SavedTable
from dynamo_bench.chaos.lifecycle.tables import KINDS
from dynamo_bench.chaos.lifecycle.tables.client import Connections, TableClient
from dynamo_bench.chaos.lifecycle.tables.dynamodb import open_client
from dynamo_bench.chaos.lifecycle.waiting import eventually
from dynamo_client import AccessKey, Database, DynamoError

USER = "app"
"""The applications' user and role on a secured cluster."""
MAINTENANCE_INTERVAL_MS = 1000


class Backup(NamedTuple):
    id: str
    tables: dict[str, SavedTable]
    revoked_keys: tuple[AccessKey, ...]


class Scenario:
    def __init__(self, cluster: Deployment, seed: int, *, is_upgraded: bool) -> None:
        self.cluster, self._seed = cluster, seed
        self.is_upgraded = is_upgraded
        """False while the nodes run the last release."""
        self.tables: dict[str, TableLoad] = {}
        self.owners: dict[str, TableClient] = {}
        """The clients that create and drop the tables."""
        self.applications: list[Database] = []
        self.backups: list[Backup] = []
        """Those that must be restorable, oldest first."""
        self.revoked_keys: list[AccessKey] = []
        self._live: dict[str, Consumer] = {}
        self._resumed: dict[str, Consumer] = {}
        """These run only in `verify`, so that their checkpoints are older than the event."""
        self._access_key: AccessKey | None = None

    async def prepare(self, stack: AsyncExitStack) -> None:
        """Create and fill the tables, and connect one application to each gateway."""
        cluster = self.cluster
        # A gap in the ids shows if a restore renumbers the tables under a running client.
        await cluster.admin.create_table("scratch")
        await cluster.admin.drop_table("scratch")
        if cluster.secrets is not None:
            await self._create_user()
        applications = [
            await self.connect(stack, cluster, endpoint, reads)
            for endpoint, reads in zip(cluster.endpoints, ("client", "server"), strict=True)
        ]
        self.applications = [application.db for application in applications]
        for kind in KINDS:
            self.owners[kind.name] = kind(applications[0]._replace(db=cluster.admin))
            await self.owners[kind.name].create()
            clients = [kind(application) for application in applications]
            table = TableLoad(clients, Random(f"{self._seed} {kind.name}"), cluster.patience_s)
            self.tables[kind.name] = table
            self._live[kind.name] = Consumer("live", table, clients[0])
            self._resumed[kind.name] = Consumer("resumed", table, clients[1])
        await self.for_each_table(TableLoad.fill)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the load, the consumers and a maintainer. A Violation in one interrupts the block."""
        async with asyncio.TaskGroup() as group:
            jobs = [table.run() for table in self.tables.values()]
            jobs += [consumer.run() for consumer in self._live.values()]
            transactions = self.cluster.admin.transactions
            jobs.append(transactions.maintain(interval_ms=MAINTENANCE_INTERVAL_MS))
            jobs.append(compare_with_clients(self.cluster.operator, self.tables.values()))
            tasks = list(map(group.create_task, jobs))
            yield
            async with self.paused():
                for task in tasks:
                    task.cancel()

    @asynccontextmanager
    async def paused(self, *, with_consumers: bool = False) -> AsyncIterator[None]:
        """Wait for the requests in flight, and hold back the next ones."""
        async with AsyncExitStack() as locks:
            for table in self.tables.values():
                await locks.enter_async_context(table.lock)
            for consumer in self._live.values() if with_consumers else ():
                await locks.enter_async_context(consumer.lock)
            yield

    async def for_each_table(self, action: Callable[[TableLoad], Awaitable[object]]) -> None:
        """Run `action` on all tables at once."""

        async def run(table: TableLoad) -> None:
            await action(table)

        async with asyncio.TaskGroup() as group:
            for table in self.tables.values():
                group.create_task(run(table))

    def excuse(self, tables: Iterable[str], *errors: type[DynamoError]) -> None:
        """Until the event is verified, let requests fail with `errors`, and let streams end."""
        for name in tables:
            self.tables[name].excused += errors
            self._live[name].may_be_refused = self._resumed[name].may_be_refused = True

    def excuse_paused_stream(self, table: str) -> None:
        """Like `excuse`, but only for the consumer that reads nothing during an event."""
        self._resumed[table].may_be_refused = True

    async def verify(self) -> None:
        """Require that everything serves again and agrees with the model. Raises Violation."""
        await self.for_each_table(self._verify_table)
        await self.cluster.wait_until_healthy()

    async def _verify_table(self, table: TableLoad) -> None:
        await table.verify()
        live, resumed = self._live[table.name], self._resumed[table.name]
        async with table.lock, asyncio.TaskGroup() as group:
            task = group.create_task(resumed.run())
            await eventually(lambda: live.find_lag() or resumed.find_lag(), self.cluster.patience_s)
            task.cancel()
            table.excused, table.may_reopen = (), False
            live.may_be_refused = resumed.may_be_refused = False

    async def _create_user(self) -> None:
        admin = self.cluster.admin
        await admin.security.create_role(USER)
        for kind in KINDS:
            await admin.security.grant(USER, "admin", kind.name)
        await admin.transactions.grant(USER, "transactional", "write")
        await admin.security.create_user(USER, roles=[USER])
        self._access_key = await admin.security.create_key(USER)

    async def connect(
        self, stack: AsyncExitStack, cluster: Deployment, endpoint: str, reads: str
    ) -> Connections:
        """Connect an application to a cluster and one of its gateways, until the stack unwinds."""
        db = cluster.connect(reads=reads, access_key=self._access_key)
        clients = [
            stack.enter_context(
                closing(open_client(service, endpoint, self._access_key, cluster.ca_file))
            )
            for service in ("dynamodb", "dynamodbstreams")
        ]
        return Connections(await stack.enter_async_context(db), *clients)
