"""boto3 clients and small builders for tests of the DynamoDB gateway."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any
from uuid import uuid4

import boto3
import pytest
from botocore.config import Config
from botocore.exceptions import ClientError

Client = Any


@cache
def _session() -> Any:
    return boto3.Session()


def create_client(
    endpoint: str,
    service: str = "dynamodb",
    key: str = "dummy:dummy",
    ca: str | None = None,
    region: str = "eu-west-1",
) -> Client:
    """Return a client that neither validates nor retries, so tests see the gateway's answers."""
    assert endpoint.partition("://")[2].startswith("127.0.0.1:")
    key_id, _, secret = key.partition(":")
    config = Config(parameter_validation=False, retries={"total_max_attempts": 1}, proxies={})
    return _session().client(
        service,
        endpoint_url=endpoint,
        region_name=region,
        aws_access_key_id=key_id,
        aws_secret_access_key=secret,
        verify=ca,
        config=config,
    )


def build_key_schema(*names: str) -> list[dict[str, str]]:
    roles = zip(names, ("HASH", "RANGE"), strict=False)
    return [{"AttributeName": name, "KeyType": role} for name, role in roles]


def build_types(**types: str) -> list[dict[str, str]]:
    return [{"AttributeName": name, "AttributeType": type} for name, type in types.items()]


def build_index(name: str, *keys: str, projection: str = "ALL", **more: Any) -> dict[str, Any]:
    projected = {"ProjectionType": projection, **more}
    return {"IndexName": name, "KeySchema": build_key_schema(*keys), "Projection": projected}


def create_table(client: Client, types: dict[str, str] | None = None, **options: Any) -> str:
    """Create a table whose keys are `pk` and, if `types` has it, `sk`."""
    types = {"pk": "S", **(types or {})}
    request = {
        "TableName": f"_t.{uuid4().hex[:8]}",
        "AttributeDefinitions": build_types(**types),
        "KeySchema": build_key_schema(*(name for name in ("pk", "sk") if name in types)),
        "BillingMode": "PAY_PER_REQUEST",
    }
    return client.create_table(**request | options)["TableDescription"]["TableName"]


def wire(**attributes: str | int | bytes) -> dict[str, Any]:
    """Return an item in DynamoDB's typed form."""
    tags = {str: "S", int: "N", bytes: "B"}
    return {
        name: {tags[type(value)]: str(value) if isinstance(value, int) else value}
        for name, value in attributes.items()
    }


def placeholders(**values: str | int | bytes) -> dict[str, Any]:
    return {f":{name}": value for name, value in wire(**values).items()}


@contextmanager
def refused(code: str, text: str = "") -> Iterator[dict[str, Any]]:
    """Expect an error of this type; the yielded dict then holds its response."""
    response: dict[str, Any] = {}
    with pytest.raises(ClientError) as caught:
        yield response
    response.update(caught.value.response)
    assert response["Error"]["Code"] == code, response["Error"]
    assert text in response["Error"].get("Message", "")
