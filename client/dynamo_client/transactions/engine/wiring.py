"""The state that one client keeps for all transactional tables. Losing it loses no data."""

from dynamo_client._requests.key_locks import KeyLocks
from dynamo_client.transactions.engine.background import BackgroundTasks
from dynamo_client.transactions.engine.catalog import Catalog
from dynamo_client.transactions.engine.change_log import ChangePublisher, LogReader
from dynamo_client.transactions.engine.indexes import IndexWriter
from dynamo_client.transactions.engine.items import Items
from dynamo_client.transactions.engine.receipts import Receipts
from dynamo_client.transactions.engine.recovery import IntentRecovery
from dynamo_client.transactions.engine.registers import Registers
from dynamo_client.transactions.storage.port import Store


class Engine:
    def __init__(self, store: Store) -> None:
        self.store, self.locks = store, KeyLocks()
        self.background = background = BackgroundTasks()
        self.catalog = catalog = Catalog(store)
        self.indexes = IndexWriter(store, background)
        self.registers = registers = Registers(store, catalog, self.indexes, background)
        self.receipts = Receipts(store, catalog, background)
        self.recovery = IntentRecovery(store, catalog, registers, self.receipts, background)
        self.publisher = ChangePublisher(store, catalog, registers, background)
        self.logs = LogReader(store, catalog)
        self.items = Items(store, catalog, registers, self.recovery, self.publisher)
