"""The grants that release 0.2.0 stored, which `dynamo role convert` replaces."""

from dynamo.transactions.storage import layout
from dynamo_client.transactions.direct_grants import Grant


def list_direct_grants(table: str, access: str) -> list[Grant]:
    """Return the grants with which a client's own engine can use a table."""
    prefix, data = layout.build_shared_key(table), "read" if access == "read" else "write"
    grants = [
        Grant(access, layout.name_items(table)),
        Grant(access, layout.name_rows(table)),
        Grant(data, layout.HEADS, prefix),
        Grant(data, layout.LOG, prefix),
        Grant(data, layout.COMMITS),
        Grant("read", layout.CATALOG),
    ]
    grants += [Grant("write", layout.TOKENS)] if access != "read" else []
    return grants + ([Grant("write", layout.CATALOG, prefix)] if access == "admin" else [])
