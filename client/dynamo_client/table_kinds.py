"""Find the table that a user means by a name, as grants do.

See design/transactions.md#names-and-grants.
"""

from contextlib import suppress

from dynamo.errors import AccessDenied, InvalidRequest
from dynamo.model.system_tables import CATALOG
from dynamo.security.transactional import QUALIFIER, name_items
from dynamo.transactions.table_model import TableModel, build_model
from dynamo_client.database import Database


async def find_model(db: Database, name: str) -> TableModel | None:
    """Return the transactional or DynamoDB table, or None if the name is plain or unknown.

    `tx:NAME` selects it even if a plain table has the same name. Raises DynamoError.
    """
    if not isinstance(name, str) or name in db.view().by_name:
        return None
    if not name.startswith(QUALIFIER):
        tables = await db.tables()
        if name in tables or CATALOG not in tables:
            return None
        if name_items(name) not in tables:  # a typo, or an interrupted creation or drop
            with suppress(InvalidRequest, AccessDenied):
                return build_model(await db.transactions.describe_table(name))
            return None
    return build_model(await db.transactions.describe_table(name.removeprefix(QUALIFIER)))
