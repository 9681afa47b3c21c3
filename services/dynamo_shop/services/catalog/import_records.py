"""What the importer remembers about a product id, such as its SKU. The catalog only stores it.

shop_price_schedule   product id, "import"  -> text
"""

from collections.abc import Mapping, Sequence

from dynamo_client import Table, Write
from dynamo_shop.domain.errors import LimitExceeded
from dynamo_shop.domain.ids import check_id
from dynamo_shop.store.batches import require_success, write_batch
from dynamo_shop.util.deadline import Deadline

RECORD_BYTES_MAX = 4096

_SORT_KEY = "import"


async def save_import_records(table: Table, records: Mapping[str, str], deadline: Deadline) -> None:
    """Raises InvalidArgument, LimitExceeded or DynamoError."""
    for id, text in records.items():
        check_id("records", id)
        if len(text.encode()) > RECORD_BYTES_MAX:
            raise LimitExceeded(f"the record of {id!r} has over {RECORD_BYTES_MAX:,} bytes")
    writes = [Write(id, text, None, _SORT_KEY) for id, text in records.items()]
    await write_batch(table, writes, deadline)


async def read_import_records(
    table: Table, ids: Sequence[str], deadline: Deadline
) -> dict[str, str]:
    """Return the records that exist. Raises DynamoError."""
    items = await table.batch_get([(id, _SORT_KEY) for id in ids], timeout_ms=deadline.left_ms())
    found = zip(ids, require_success(items), strict=True)
    return {id: str(item.values[0]) for id, item in found if item.values}
