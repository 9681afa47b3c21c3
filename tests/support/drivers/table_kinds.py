"""One interface to a table of each kind: write and read it as a client, and decode its storage.

Values are strings. A test gives each write its own, so that it can be found in a node's store.
"""

import json
from collections.abc import Iterable
from typing import Any, ClassVar

from dynamo.codecs.values import MSGPACK
from dynamo.crdt.entries import decode_entry
from dynamo.model.keys import is_register_key
from dynamo.records.codec import decode_document_value, decode_record, live_payloads
from dynamo.strong.acceptor import Acceptor
from dynamo.strong.register import decode_register
from dynamo.transactions.storage.envelope import decode_envelope, decode_image
from dynamo.transactions.storage.layout import name_items
from dynamo_client import Action, Database
from dynamo_ddb.http.messages import Request
from dynamo_ddb.service import Service

TABLE = "items"


class TableKind:
    """A client's view of TABLE."""

    name: ClassVar[str]
    stored_name: ClassVar[str] = TABLE
    """The table of the store that holds the items."""

    def __init__(self, db: Database) -> None:
        self.db = db

    async def create(self, *, sloppy: bool = False) -> None:
        """Create the table with N=3. Only eventually consistent kinds have a sloppy quorum."""
        raise NotImplementedError

    async def put(self, key: str, value: str) -> None:
        """Write without a context."""
        raise NotImplementedError

    async def replace(self, key: str, value: str) -> None:
        """Write a value that supersedes the current ones."""
        await self.put(key, value)

    async def get(self, key: str) -> list[str]:
        raise NotImplementedError

    async def delete(self, key: str) -> None:
        raise NotImplementedError

    @classmethod
    def decode(cls, key: bytes, stored: bytes) -> list[str]:
        """Return the live values in one entry of a node's store."""
        raise NotImplementedError


class Sibling(TableKind):
    name = "sibling"
    rule: ClassVar[Any] = "siblings"

    async def create(self, *, sloppy: bool = False) -> None:
        await self.db.create_table(TABLE, conflict_rule=self.rule, sloppy=sloppy)

    async def put(self, key: str, value: str) -> None:
        await self.db.table(TABLE).put(key, value)

    async def replace(self, key: str, value: str) -> None:
        table = self.db.table(TABLE)
        await table.put(key, value, (await table.get(key)).context)

    async def get(self, key: str) -> list[str]:
        return sorted((await self.db.table(TABLE).get(key)).values)

    async def delete(self, key: str) -> None:
        await self.db.table(TABLE).delete(key)

    @classmethod
    def decode(cls, key: bytes, stored: bytes) -> list[str]:
        return _decode_all(live_payloads(decode_record(stored), cls.rule))


class LastWriteWins(Sibling):
    name, rule = "lww", "lww"


class Document(Sibling):
    """Each item is a set, to which `put` adds."""

    name, rule = "CRDT", "crdt"

    async def put(self, key: str, value: str) -> None:
        await self.db.table(TABLE).set(key).add(value)

    async def replace(self, key: str, value: str) -> None:
        await self.delete(key)
        await self.put(key, value)

    async def get(self, key: str) -> list[str]:
        return sorted(await self.db.table(TABLE).set(key).get())

    async def delete(self, key: str) -> None:
        await self.db.table(TABLE).set(key).clear()

    @classmethod
    def decode(cls, key: bytes, stored: bytes) -> list[str]:
        values = map(decode_document_value, live_payloads(decode_record(stored), cls.rule))
        entries = [decode_entry(value.payload) for value in values if value.payload is not None]
        return _decode_all(entry.content for entry in entries)


class Strong(TableKind):
    name = "strong"

    async def create(self, *, sloppy: bool = False) -> None:
        await self.db.create_table(TABLE, conflict_rule="strong")

    async def put(self, key: str, value: str) -> None:
        await self.db.strong(TABLE).put(key, value)

    async def get(self, key: str) -> list[str]:
        item = await self.db.strong(TABLE).get(key)
        return [item.value] if item.found else []

    async def delete(self, key: str) -> None:
        await self.db.strong(TABLE).delete(key)

    @classmethod
    def decode(cls, key: bytes, stored: bytes) -> list[str]:
        payload = _read_register(key, stored)
        return [] if payload is None else _decode_all([payload])


class Transactional(TableKind):
    name, stored_name = "transactional", name_items(TABLE)

    async def create(self, *, sloppy: bool = False) -> None:
        await self.db.transactions.create_table(TABLE)

    async def put(self, key: str, value: str) -> None:
        await self.db.transactions.table(TABLE).put(key, {"value": value})

    async def append(self, keys: Iterable[str], token: str) -> None:
        """Append the token to the value of each item, in one transaction with that token."""
        table = self.db.transactions.table(TABLE)
        actions = [Action(table, key, lambda old: {"value": old["value"] + token}) for key in keys]
        await self.db.transactions.write(actions, token=token)

    async def get(self, key: str) -> list[str]:
        item = await self.db.transactions.table(TABLE).get(key)
        return [] if item is None else [item["value"]]

    async def delete(self, key: str) -> None:
        await self.db.transactions.table(TABLE).delete(key)

    @classmethod
    def decode(cls, key: bytes, stored: bytes) -> list[str]:
        payload = _read_register(key, stored)
        item = payload and decode_image(decode_envelope(payload).image)
        return [cls._read_value(item)] if item else []

    @staticmethod
    def _read_value(item: Any) -> str:
        return str(item["value"])


class GatewayError(Exception):
    """A response other than 200."""

    def __init__(self, status: int, body: Any) -> None:
        super().__init__(status, body)
        self.is_unknown = status == 500
        self.is_throttled = body["__type"].endswith("ThrottlingException")


class DynamoDB(Transactional):
    """Calls a gateway's service without HTTP. A value is a list of its appended parts."""

    name = "DynamoDB"

    def __init__(self, db: Database) -> None:
        super().__init__(db)
        self._service = Service(db)

    async def create(self, *, sloppy: bool = False) -> None:
        await self._call(
            "CreateTable",
            TableName=TABLE,
            BillingMode="PAY_PER_REQUEST",
            KeySchema=[{"AttributeName": "pk", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "pk", "AttributeType": "S"}],
        )

    async def put(self, key: str, value: str) -> None:
        item = {"pk": {"S": key}, "parts": {"L": [{"S": value}]}}
        await self._call("PutItem", TableName=TABLE, Item=item)

    async def append(self, keys: Iterable[str], token: str) -> None:
        update = {
            "TableName": TABLE,
            "UpdateExpression": "SET parts = list_append(parts, :more)",
            "ExpressionAttributeValues": {":more": {"L": [{"S": token}]}},
        }
        actions = [{"Update": update | {"Key": {"pk": {"S": key}}}} for key in keys]
        await self._call("TransactWriteItems", TransactItems=actions, ClientRequestToken=token)

    async def get(self, key: str) -> list[str]:
        found = await self._call("GetItem", TableName=TABLE, Key={"pk": {"S": key}})
        return [self._read_value(found["Item"])] if "Item" in found else []

    async def delete(self, key: str) -> None:
        await self._call("DeleteItem", TableName=TABLE, Key={"pk": {"S": key}})

    @staticmethod
    def _read_value(item: Any) -> str:
        return "".join(part["S"] for part in item["parts"]["L"])

    async def _call(self, operation: str, **members: Any) -> Any:
        headers = {b"x-amz-target": f"DynamoDB_20120810.{operation}".encode()}
        request = Request(b"POST", b"/", headers, json.dumps(members).encode(), "")
        response = await self._service.handle(request)
        if response.status != 200:
            raise GatewayError(response.status, json.loads(response.body))
        return json.loads(response.body)


EVENTUAL_KINDS = (Sibling, LastWriteWins, Document)
REGISTER_KINDS = (Strong, Transactional, DynamoDB)
KINDS = (*EVENTUAL_KINDS, *REGISTER_KINDS)


def _decode_all(payloads: Iterable[Any]) -> list[str]:
    return sorted(map(MSGPACK.decode, payloads))


def _read_register(key: bytes, stored: bytes) -> bytes | None:
    assert is_register_key(key), f"{key!r} is a record in a strong table"
    return decode_register(Acceptor.decoded(stored).value).payload
