"""Five nodes with a table of each PR, and a strong item with the receipts of puts."""

from pathlib import Path

from outage_sample import TABLE_IDS

from dynamo.model.keys import find_item, table_of_key
from dynamo.model.types import ItemKey
from dynamo.storage.offline import read_store
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import Register, decode_register
from dynamo_client import sync

NODES = 5
"""With two owners of an item down, R nodes remain."""
PRS = {"cart": 1, "created": 1, "given": 0, "altered": 2}
"""By table. `cart` is from cluster.yml, which gives it no PR."""
KEY = "item"
"""The only item of each table. Its value is its key."""
WRITERS = 3


def write_tables(db: sync.Database) -> None:
    db.create_table("created", conflict_rule="lww")
    db.create_table("given", pr=PRS["given"])
    db.create_table("altered")
    db.alter_table("altered", pr=PRS["altered"])
    for table in PRS:
        db.table(table).put(KEY, KEY, w=3)


def write_receipt(db: sync.Database) -> int:
    """Put twice in one slot, and return the version that the slot's receipt has."""
    ledger = db.strong("ledger")
    ledger.put(KEY, "replaced")
    return ledger.put(KEY, KEY)


def read_register(data: Path) -> Register:
    """Return the newest copy of the strong item in the stores of stopped nodes."""
    registers = []
    for store in data.glob("n?"):
        with read_store(str(store)) as opened:
            registers += [
                decode_register(Acceptor.decoded(record).value)
                for key, record in opened.records()
                if table_of_key(find_item(ItemKey(key))) == TABLE_IDS["ledger"]
            ]
    return max(registers, key=lambda register: register.changes)
