"""One pass over all tables, for `Transactions.maintain`. The nodes run `node_upkeep` instead."""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo.errors import Closed, DynamoError, UnknownTable
from dynamo.transactions.engine.background import TIMEOUT_MS, logger
from dynamo.transactions.engine.catalog import TableRef
from dynamo.transactions.engine.wiring import Engine
from dynamo.transactions.upkeep.lifecycle import TableLifecycle
from dynamo.transactions.upkeep.sweep import sweep_table


async def sweep_all(engine: Engine) -> None:
    """Finish interrupted table changes, and sweep each table. Raises only Closed."""
    lifecycle = TableLifecycle(engine)
    with _log_failure("the catalog"):
        tables = await engine.catalog.read_all(engine.store.now_ms() + TIMEOUT_MS)
        for name, definition in tables.items():
            with _log_failure(name):
                await lifecycle.finish(name, definition)
                await lifecycle.remove_expired_logs(name, definition)
                if definition.state == "active":
                    await sweep_table(engine, TableRef(name, definition.id))


@contextmanager
def _log_failure(subject: str) -> Iterator[None]:
    try:
        yield
    except Closed:
        raise
    except UnknownTable:
        logger.debug("%s was dropped during its maintenance", subject)
    except DynamoError as error:
        logger.warning("maintenance of %s failed and will be retried: %s", subject, error)
