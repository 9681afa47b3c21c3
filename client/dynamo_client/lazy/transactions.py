"""`Client.transactions`: each request uses the running loop's connection."""

from collections.abc import Awaitable, Callable
from typing import Never

from dynamo.codecs.codec import MaybeV, V
from dynamo.transactions.schema import TableInfo
from dynamo_client.caching.read_cache import ReadCache, check_cache
from dynamo_client.codecs import Codec
from dynamo_client.database import Database
from dynamo_client.lazy.tables import LazyGroups, forward, forward_context, forward_iterator
from dynamo_client.transactions.changes import TransactionalChange
from dynamo_client.transactions.manager import Transactions
from dynamo_client.transactions.optimistic import UnboundTable
from dynamo_client.transactions.table import TransactionalTable
from dynamo_client.unsupported import TRANSACTIONAL, explain_missing_calls, refuse_options


class LazyTransactions:
    """Has the methods, arguments and errors of `Transactions`."""

    def __init__(self, connect: Callable[[], Awaitable[Database]]) -> None:
        self._connect, self._uses_nodes = connect, False

    def table(
        self,
        table: str | TableInfo,
        codec: Codec[V, MaybeV] | None = None,
        *,
        cache: ReadCache | None = None,
        **unsupported: Never,
    ) -> LazyTransactionalTable[V, MaybeV]:
        """Return a table without connecting."""
        if unsupported:
            refuse_options("this", TRANSACTIONAL, unsupported)
        check_cache(cache)
        return LazyTransactionalTable(self, table, codec, cache)

    def use_nodes(self) -> None:
        """Let the nodes run the transactions that are requested here."""
        self._uses_nodes = True

    create_table = forward(Transactions.create_table)
    move_table = forward(Transactions.move_table)
    describe_regions = forward(Transactions.describe_regions)
    describe_table = forward(Transactions.describe_table)
    list_tables = forward(Transactions.list_tables)
    alter_table = forward(Transactions.alter_table)
    measure_backfill = forward(Transactions.measure_backfill)
    create_index = forward(Transactions.create_index)
    drop_index = forward(Transactions.drop_index)
    drop_table = forward(Transactions.drop_table)
    write = forward(Transactions.write)
    read = forward(Transactions.read)
    transact = forward(Transactions.transact)
    list_logs = forward(Transactions.list_logs)
    read_log = forward(Transactions.read_log)
    log_position = forward(Transactions.log_position)
    maintain = forward(Transactions.maintain)
    sweep = forward(Transactions.sweep)
    flush = forward(Transactions.flush)
    grant = forward(Transactions.grant)
    convert_grants = forward(Transactions.convert_grants)

    async def _resolve(self) -> Transactions:
        transactions = (await self._connect()).transactions
        if self._uses_nodes:
            transactions.use_nodes()
        return transactions


@explain_missing_calls(TRANSACTIONAL)
class LazyTransactionalTable(UnboundTable[V, MaybeV], LazyGroups[TransactionalChange[V]]):
    """Has the methods, arguments and errors of `TransactionalTable`."""

    def __init__(
        self,
        transactions: LazyTransactions,
        table: str | TableInfo,
        codec: Codec | None,
        cache: ReadCache | None = None,
    ) -> None:
        super().__init__(table, codec)
        self._transactions, self._cache = transactions, cache

    get = forward(TransactionalTable[V, MaybeV].get)
    put = forward(TransactionalTable[V, MaybeV].put)
    delete = forward(TransactionalTable[V, MaybeV].delete)
    update = forward(TransactionalTable[V, MaybeV].update)
    compare_and_set = forward(TransactionalTable[V, MaybeV].compare_and_set)
    batch_get = forward(TransactionalTable[V, MaybeV].batch_get)
    batch_put = forward(TransactionalTable[V, MaybeV].batch_put)
    batch_delete = forward(TransactionalTable[V, MaybeV].batch_delete)
    batch_writer = forward_context(TransactionalTable[V, MaybeV].batch_writer)
    expires_at = forward(TransactionalTable[V, MaybeV].expires_at)
    watch = forward_iterator(TransactionalTable[V, MaybeV].watch)
    query = forward_iterator(TransactionalTable[V, MaybeV].query)
    query_index = forward_iterator(TransactionalTable[V, MaybeV].query_index)
    scan = forward_iterator(TransactionalTable[V, MaybeV].scan)

    async def _resolve(self) -> TransactionalTable:
        transactions = await self._transactions._resolve()
        return transactions.table(self._target, self.codec, cache=self._cache)
