"""Load the Keys page: a table's items, or one item with its replicas."""

from http import HTTPStatus
from typing import Any

from dynamo.config import TableConfig
from dynamo.transactions.storage import layout
from dynamo.transactions.table_model import DynamoDBModel
from dynamo_node.api.console.access import PageError, Viewer
from dynamo_node.api.console.data.grants import may_read_stored
from dynamo_node.api.console.data.items import ItemReader
from dynamo_node.api.console.data.members import Connect
from dynamo_node.api.console.data.table_list import Listed, TableList
from dynamo_node.api.console.data.transactions import TransactionReader
from dynamo_node.api.console.views.values import parse_key
from dynamo_node.api.node_api import ServedNode

_RESULTS = ("table", "listed", "details", "item", "value", "page", "error")


class KeyBrowser:
    """One request. `context` keeps what was read before an error."""

    def __init__(
        self, node: ServedNode, connect: Connect, viewer: Viewer, query: dict[str, bytes]
    ) -> None:
        self._node, self._viewer, self._name = node, viewer, query.get("table")
        self._items = ItemReader(node, connect, viewer.session)
        self._transactions = TransactionReader(connect, node.status.me)
        self._key = parse_key(query.get("key", b"")) or None
        self._sort_key = parse_key(query.get("sort_key", b""))
        self._index = _decode(query.get("index", b"")) or None
        self._cursor = query.get("cursor", b"")
        self.context: dict[str, Any] = dict.fromkeys(_RESULTS) | {
            "key": self._key,
            "sort_key": self._sort_key,
            "index": self._index,
            "is_continued": bool(self._cursor),
            "is_item": False,
        }

    async def load(self, tables: TableList) -> None:
        """Fill `context`. Raises PageError or DynamoError."""
        if not self._viewer.may_see_keys:
            raise PageError(
                HTTPStatus.FORBIDDEN,
                "Keys and values are hidden from other hosts",
                "Open the console on the node's own host, or turn on authorization.",
            )
        if self._name is None:
            return
        table = tables.find(_decode(self._name))
        if table is None:
            title = f"No table is called {_decode(self._name)[:64]}"
            raise PageError(HTTPStatus.NOT_FOUND, title, "Choose one from the list.")
        if isinstance(table, Listed):
            await self._load_transactional(table)
        else:
            await self._load_stored(table)

    async def _load_stored(self, table: TableConfig) -> None:
        context, key = self.context, self._key
        context["table"] = table
        if key is not None:  # first, because the query below may repair the item
            context["item"] = await self._items.read_item(table, key, self._sort_key)
        if not self._sort_key:
            context["page"] = await self._items.read_page(table, key, self._cursor)

    async def _load_transactional(self, listed: Listed) -> None:
        context, key, index = self.context, self._key, self._index
        context["listed"] = listed
        context["details"] = details = await self._transactions.describe(listed.name)
        model = details.model
        is_dynamodb = isinstance(model, DynamoDBModel)
        if self._sort_key and (key is None or index is not None):
            remedy = "A sort key names one item: give its key too, and choose no index."
            raise PageError(HTTPStatus.BAD_REQUEST, "Invalid request", remedy)
        if key is not None and index is not None:
            key = model.parse_index_key(index, _decode(key))
        elif key is not None and not is_dynamodb:  # its keys need not be text
            await self._load_item(listed, *layout.parse_keys(key, self._sort_key))
        elif key is not None and details.description["sort_key"] and not self._sort_key:
            key = model.parse_key(_decode(key))
        elif key is not None:
            await self._load_item(listed, *model.parse_keys(_decode(key), _decode(self._sort_key)))
            return
        if not self._sort_key:
            page = await self._transactions.read_page(model.info, index, key, self._cursor)
            context["page"] = page

    async def _load_item(self, listed: Listed, key: bytes, sort_key: bytes) -> None:
        context, stored_key = self.context, layout.shorten_key(key)
        # A register also holds uncommitted values, so the table's own grant does not cover it.
        if may_read_stored(self._node, self._viewer, listed.items.name, stored_key):
            context["item"] = await self._items.read_item(listed.items, stored_key, sort_key)
        info = context["details"].model.info
        context["value"] = await self._transactions.get(info, key, sort_key)
        context["is_item"] = True


def _decode(text: bytes) -> str:
    return text.decode(errors="replace")
