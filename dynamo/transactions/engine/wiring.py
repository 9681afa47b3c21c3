"""The state that one client keeps for all transactional tables. Losing it loses no data."""

from dynamo.operations.key_locks import KeyLocks
from dynamo.transactions.engine.background import BackgroundTasks
from dynamo.transactions.engine.backpressure import Backpressure
from dynamo.transactions.engine.catalog import Catalog
from dynamo.transactions.engine.change_log import ChangePublisher, LogReader
from dynamo.transactions.engine.indexes import IndexWriter
from dynamo.transactions.engine.items import Items
from dynamo.transactions.engine.receipts import Receipts
from dynamo.transactions.engine.recovery import IntentRecovery
from dynamo.transactions.engine.registers import Registers
from dynamo.transactions.storage.port import Store


class Engine:
    def __init__(self, store: Store, *, opens_deleting: bool = False) -> None:
        self.store, self.locks = store, KeyLocks()
        self.background = background = BackgroundTasks()
        self.catalog = catalog = Catalog(store, background, opens_deleting=opens_deleting)
        self.indexes = IndexWriter(store, background)
        self.registers = registers = Registers(store, catalog, self.indexes, background)
        self.receipts = Receipts(store, catalog, background)
        self.recovery = IntentRecovery(store, catalog, registers, self.receipts, background)
        self.publisher = ChangePublisher(store, catalog, registers, background)
        self.backpressure = Backpressure(store, catalog, self.indexes, self.publisher, background)
        self.logs = LogReader(store, catalog)
        self.items = Items(store, catalog, registers, self.recovery, self.publisher)
