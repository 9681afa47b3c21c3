"""Keeps one table's or item's failure from stopping a node's other upkeep."""

from collections.abc import Iterator
from contextlib import contextmanager

from dynamo.errors import DynamoError, UnknownTable
from dynamo.transactions.engine.background import logger
from dynamo.transactions.storage.port import Store

QUIET_MS = 10_000.0
"""The least time between two log lines."""


class FailureLog:
    def __init__(self, store: Store) -> None:
        self._store, self._quiet_until_ms = store, float("-inf")

    @contextmanager
    def catch(self, subject: str) -> Iterator[None]:
        """Log and suppress any error: clients can store anything in a register."""
        try:
            yield
        except UnknownTable:
            logger.debug("%s was dropped during its upkeep", subject)
        except Exception as error:
            is_expected = isinstance(error, DynamoError)
            if is_expected and self._store.is_superseded():
                logger.debug("the catalog was replaced during the upkeep of %s", subject)
            elif self._store.now_ms() >= self._quiet_until_ms:
                self._quiet_until_ms = self._store.now_ms() + QUIET_MS
                log = logger.warning if is_expected else logger.exception
                log("upkeep of %s failed and will be retried: %s", subject, error)
