"""A connection to a cluster, for the application.

async with connect("127.0.0.1:7400") as db:
    cart = db.table("cart")
    context = await cart.put("alice", ["apples"])
"""

import asyncio
from contextlib import AsyncExitStack
from types import TracebackType
from typing import Any

from dynamo.config import TableConfig
from dynamo.errors import Code, Failure, InvalidRequest, Unavailable
from dynamo.messages.anti_entropy import ANTI_ENTROPY_REQUEST
from dynamo.messages.kv import STATUS_REQUEST, STATUS_RESPONSE
from dynamo.messages.membership import AdminResponse
from dynamo.model.types import NodeId
from dynamo.records.operation_token import decode_operation
from dynamo.ring import Ring
from dynamo_client._cluster.calls import CLOSED, Calls
from dynamo_client._cluster.clock import ClusterClock
from dynamo_client._cluster.connections import Links
from dynamo_client._cluster.discovery import first_view, settled
from dynamo_client._cluster.router import Router
from dynamo_client._cluster.seeds import Seed, parse_seeds
from dynamo_client._cluster.table_lookup import TableLookup
from dynamo_client._cluster.view import View
from dynamo_client._requests import admin as tables
from dynamo_client._requests.batch.operations import BatchOperations
from dynamo_client._requests.item_operations import ItemOperations
from dynamo_client._requests.operations import READS, Reads
from dynamo_client._requests.single import Single
from dynamo_client._runtime.forks import ForkGuard
from dynamo_client.codecs import MSGPACK, Codec
from dynamo_client.errors import FORKED, OTHER_LOOP, Closed
from dynamo_client.session import Session
from dynamo_client.strong import StrongTable, strong_outcome
from dynamo_client.table import Table


def connect(
    *seeds: str,
    reads: Reads = "client",
    timeout_ms: float = 1000,
    codec: Codec = MSGPACK,
    cluster: str | bytes | None = None,
    connect_timeout_ms: int = 3000,
    session: bool | bytes = False,
) -> "Database":
    """A database to be opened with `async with`. One answering seed is enough.

    `seeds`: HOST:PORT, several, or several in one string separated by commas.
    `reads`: who asks the replicas for a get, the client (fewer hops) or a coordinating node.
    `timeout_ms`: an operation without its own timeout ends after this.
    `codec`: of tables that name none.
    `cluster`: the fingerprint (as `status` tells it) of the only cluster to talk to.
    `session`: True, or a token to go on with: all its tables are those of one session.

    Opening raises NoNodeAnswered, WrongCluster, IncompatiblePeer; InvalidRequest for a wrong token.
    """
    if reads not in READS:
        raise InvalidRequest(f"reads={reads!r} must be 'client' or 'server'")
    where, which = parse_seeds(*seeds), _fingerprint(cluster)
    return Database(where, reads, timeout_ms, codec, which, connect_timeout_ms, session)


class Database:
    """A connection for one event loop of one process; elsewhere its requests raise Closed."""

    def __init__(
        self,
        seeds: tuple[Seed, ...],
        reads: Reads,
        timeout_ms: float,
        codec: Codec,
        cluster: bytes,
        connect_timeout_ms: int,
        session: bool | bytes,
    ) -> None:
        self._seeds, self._reads, self._codec, self._cluster = seeds, reads, codec, cluster
        self._timeout_ms, self._connect_timeout_ms = timeout_ms, connect_timeout_ms
        self._stack = AsyncExitStack()
        self._router: Router | None = None
        self._operations: BatchOperations | None = None
        self._carried = session
        self._session: Session | None = None
        self._guard: ForkGuard | None = None

    async def __aenter__(self) -> "Database":
        if self._router is not None:
            raise Closed("this database was opened already; call connect again")
        try:
            self._router = await self._opened()
            self._lookup = TableLookup(self._router)
            self._operations = BatchOperations(self._router, self._reads)
            if self._carried is not False:
                self._session = self.session(b"" if self._carried is True else self._carried)
        except BaseException:
            await self._stack.aclose()
            raise
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._guard is None:
            return
        if self._guard.is_orphaned or kind is GeneratorExit:  # nothing can be awaited
            self._guard.abandon(CLOSED)
        elif asyncio._get_running_loop() is not self._guard.loop:
            raise Closed(OTHER_LOOP)
        else:
            await self._stack.aclose()

    @property
    def codec(self) -> Codec:
        """The codec of tables that are opened without one."""
        return self._codec

    def clone(self) -> "Database":
        """Return an unopened database with the same options, which continues this one's session."""
        return Database(
            seeds=self._seeds,
            reads=self._reads,
            timeout_ms=self._timeout_ms,
            codec=self._codec,
            cluster=self._cluster,
            connect_timeout_ms=self._connect_timeout_ms,
            session=self._carried if self._session is None else self._session.token(),
        )

    async def require_table(self, name: str) -> None:
        """Raise UnknownTable unless the table exists, asking the nodes if the name is new."""
        if name not in self.view().by_name:
            self._router_for_request()
            await self._lookup.refresh()
            self.view().table(name)

    def table(self, name: str, codec: Codec | None = None, *, strict: bool = False) -> Table:
        """A table by its name. `strict`: in these calls no other node stands in for an owner that
        cannot be reached, also where the table is sloppy. Raises UnknownTable."""
        self._opened_router()
        assert self._operations is not None, "the database is open"
        operations = self._operations if self._session is None else self._session.operations
        return self._table(operations, name, codec, strict)

    def strong(self, name: str, codec: Codec | None = None) -> StrongTable:
        """A strong table by its name (`conflict_rule: strong` in cluster.yml). Raises UnknownTable,
        InvalidRequest if it is none."""
        config = self._find_table(name)
        if not config.is_strong:
            raise InvalidRequest(f"{name} is no strong table; open it with `table`")
        if not isinstance(codec or self._codec, Codec):
            raise InvalidRequest("a codec is one of CODECS or a Codec")
        assert self._operations is not None, "the database is open"
        chosen, timeout_ms = codec or self._codec, self._timeout_ms
        return StrongTable(self._operations, config.id, name, chosen, timeout_ms)

    def is_strong(self, name: str) -> bool:
        """Whether `strong` opens this table, and not `table`. Raises UnknownTable."""
        return self._find_table(name).is_strong

    def session(self, token: bytes = b"") -> Session:
        """Tables that read their own writes, and never backwards, whatever R is; `token`: of a
        session that goes on here. Raises InvalidRequest if it is none."""
        self._opened_router()
        assert self._operations is not None, "the database is open"
        return Session(self._operations, self._table, token)

    def token(self) -> bytes:
        """The connection's own session, for another one. Raises InvalidRequest if it has none."""
        self._opened_router()
        if self._session is None:
            raise InvalidRequest("this connection is no session; use connect(..., session=True)")
        return self._session.token()

    async def outcome(self, operation_id: str, *, timeout_ms: float | None = None) -> str:
        """What became of a write: `applied`, `not applied` (and it never will be), or `unknown`
        (not all owners can be asked, or it is too long ago).

        Raises Unavailable if nobody could be asked, InvalidRequest for a wrong id.
        """
        view = self._opened_router().view
        assert self._operations is not None, "the database is open"
        if type(operation_id) is not str:
            raise InvalidRequest(f"an operation id is text, not {type(operation_id).__name__}")
        table, key, sort_key, operation = decode_operation(operation_id)
        if table not in view.tables:
            raise InvalidRequest("the operation id names a table that this cluster has not")
        place = self._operations.place(table, key, sort_key)
        deadline_ms = self._operations.deadline_ms(timeout_ms or self._timeout_ms)
        if place.table.is_strong:
            return await strong_outcome(self._operations, place, operation, deadline_ms)
        return await self._operations.outcome(place, operation, deadline_ms)

    async def status(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """The cluster in plain words and numbers.

        {"cluster": fingerprint, "ring_epoch": …, "partitions": Q, "tables": {name: {"n": …, …}},
        "nodes": {name: {"address": …, "state": "serving" | "full" | "rebuilding" | "unreachable",
        …}}}
        """
        nodes = await self._ask_all(STATUS_REQUEST, timeout_ms)
        view = self.view()
        return {
            "cluster": self.fingerprint(),
            "ring_epoch": view.ring.epoch,
            "partitions": view.ring.partitions,
            "tables": tables.told(self._opened_router()),
            "nodes": nodes,
        }

    async def repair(self, *, timeout_ms: float | None = None) -> dict[str, Any]:
        """Ask every node to compare itself with all its co-owners now; returns at once.

        {name: {"in_sync": {co-owner: {"trees": …, "in_sync": …}}, …}}: the same as in `status`,
        which tells later how far that is; an unreachable node has `state` and `reason`.
        """
        return await self._ask_all(ANTI_ENTROPY_REQUEST, timeout_ms)

    async def change_members(
        self, action: str, *fields: object, epoch: int | None = None, timeout_ms: float = 5000
    ) -> AdminResponse:
        """Have a change of members carried out (dynamo.messages.membership.AdminRequest): the verdict
        `won`, `lost`, `open`, `busy` or `refused`, the epoch in force, and a sentence.

        `epoch`: of the ring on which it was planned; by default the one last learned. `won` is the
        beginning: data moves, and `status` tells how far it is. Raises Unavailable.
        """
        router = self._router_for_request()
        epoch = epoch or router.view.ring.epoch
        return await tables.order(router, action, fields, epoch, timeout_ms)

    async def create_table(self, /, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
        """Have one more table, for everybody at once. `fields`: those of a table in cluster.yml
        (`n`, `r`, `w`, `conflict_rule`, `sloppy`, …); by default N = 3 and R = W = 2, or as many as
        there are nodes.

        Raises InvalidRequest with the reason if it cannot be, Unavailable if no majority decided.
        """
        await self._change_table("create", name, fields, timeout_ms)

    async def alter_table(self, /, name: str, *, timeout_ms: float = 5000, **fields: Any) -> None:
        """Change a table's fields. Until its owners are in sync the stricter N, R, W and `sloppy`
        of before and after hold (`tables` tells). Raises as `create_table`."""
        await self._change_table("alter", name, fields, timeout_ms)

    async def drop_table(self, name: str, *, timeout_ms: float = 5000) -> None:
        """Remove a table and, in the background, all it holds. Raises as `create_table`."""
        await self._change_table("drop", name, {}, timeout_ms)

    async def tables(self) -> dict[str, dict[str, Any]]:
        """{name: {"id": …, "n": …, …, "settling": whether an alteration is not over yet}}, as a
        node knows them now."""
        router = self._router_for_request()
        await router.refresh()
        return tables.told(router)

    def view(self) -> View:
        """Ring, tables and limits, as last learned."""
        return self._opened_router().view

    def fingerprint(self) -> str:
        """Which cluster it is, as `status` tells it too."""
        return self._opened_router().links.cluster.hex()

    def ring(self) -> Ring:
        """Who holds what, as last learned."""
        return self.view().ring

    def target(self) -> Ring | None:
        """Who holds what when the change of members that is under way ends; None without any."""
        return self._opened_router().view.rings.target

    async def _change_table(
        self, action: str, name: str, fields: dict[str, Any], timeout_ms: float
    ) -> None:
        await tables.change_table(self._router_for_request(), action, name, fields, timeout_ms)
        await self._lookup.wait_for_propagation()

    def _find_table(self, name: str) -> TableConfig:
        if name not in self.view().by_name:
            self._lookup.refresh_if_stale()
        return self.view().table(name)

    def _table(
        self, operations: ItemOperations, name: str, codec: Codec | None, strict: bool
    ) -> Table:
        config = self._find_table(name)
        codec, timeout_ms = codec or self._codec, self._timeout_ms
        if config.is_strong:
            raise InvalidRequest(
                f"{name} is a strong table: it has no counters or sets, and is opened with `strong`"
            )
        if not isinstance(codec, Codec) or type(strict) is not bool:
            raise InvalidRequest("a codec is one of CODECS or a Codec, and `strict` True or False")
        documents = config.conflict_rule == "crdt"
        return Table(operations, config.id, name, codec, timeout_ms, strict, documents=documents)

    async def _opened(self) -> Router:
        """Links, the first view, and whoever keeps both fresh."""
        calls, clock = Calls(), ClusterClock()
        links = Links(calls, self._cluster, self._connect_timeout_ms)
        self._guard = ForkGuard(calls, links)
        await self._stack.enter_async_context(links)
        self._stack.callback(calls.stop, CLOSED)
        view = await first_view(self._seeds, links, calls, clock, self._connect_timeout_ms)
        router = Router(calls, links, clock, view)
        self._stack.push_async_callback(router.close)
        freshness = asyncio.get_running_loop().create_task(router.keep_fresh(), name="freshness")
        self._stack.push_async_callback(_cancelled, freshness)
        await settled(links)
        return router

    async def _ask_all(self, kind: int, timeout_ms: float | None) -> dict[str, Any]:
        """What every member answers to a question about itself, by name."""
        view = self.view()
        names = [node for node in view.rings.members if node in view.addresses]
        answers = await asyncio.gather(
            *(self._node_status(name, kind, timeout_ms) for name in names)
        )
        return {
            name: {"address": "{}:{}".format(*view.addresses[name]), **answer}
            for name, answer in zip(names, answers, strict=True)
        }

    async def ask(
        self, node: NodeId, kind: int, wanted: int, *body: object, timeout_ms: float | None = None
    ) -> Any:
        """A member's answer, of kind `wanted`, to what no other can be asked. Raises Unavailable,
        and whatever the node refuses with."""
        router = self._router_for_request()
        peer, timeout_ms = router.peer(node), timeout_ms or self._timeout_ms
        if peer is not None:
            peer = await router.relays.reach(peer, timeout_ms)
        if peer is None or peer.link is None:
            reason = "not linked" if peer is None else peer.reason or "no link yet"
            raise Failure(Code.NOT_SERVING, reason).error()
        now_ms = router.calls.now_ms()
        question = Single(router.calls, peer, kind, wanted, now_ms + timeout_ms, body)
        answer = await router.calls.run(question, now_ms, ahead=True)
        if isinstance(answer, Failure):
            raise answer.error()
        return answer

    async def _node_status(
        self, node: NodeId, kind: int, timeout_ms: float | None
    ) -> dict[str, Any]:
        try:
            answer = await self.ask(node, kind, STATUS_RESPONSE, timeout_ms=timeout_ms)
        except Unavailable as error:
            return {"state": "unreachable", "reason": error.failure.message}
        status: dict[str, Any] = answer.status
        return status

    def _router_for_request(self) -> Router:
        router = self._opened_router()
        router.calls.require_usable()
        return router

    def _opened_router(self) -> Router:
        if self._router is None:
            raise Closed("the database is not open; use `async with connect(...) as db`")
        if self._router.calls.failure == FORKED:
            raise Closed(FORKED.message)
        if self._router.calls.failure is not None:
            raise Closed("the database was closed")
        return self._router


async def _cancelled(task: "asyncio.Task[None]") -> None:
    task.cancel()
    await asyncio.wait([task])


def _fingerprint(cluster: str | bytes | None) -> bytes:
    if cluster is None:
        return b""
    try:
        return bytes.fromhex(cluster) if isinstance(cluster, str) else bytes(cluster)
    except ValueError:
        raise InvalidRequest(f"{cluster!r} is no fingerprint; `status` tells it") from None
