"""Until the nodes delete an expired item, only the DynamoDB API has it."""

import asyncio
import time

import pytest

from dynamo.transactions.upkeep import expiries
from dynamo_client.sync import connect

pytestmark = pytest.mark.slow


def test_an_expired_item_can_be_read_and_renewed_as_on_aws(ddb, seeds, monkeypatch):
    monkeypatch.setattr(expiries, "expire_item", lambda *_: asyncio.sleep(0))
    name, key = {"TableName": "tokens"}, {"id": {"S": "a"}}
    ddb.create_table(
        **name,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    ttl = {"Enabled": True, "AttributeName": "expires"}
    ddb.update_time_to_live(**name, TimeToLiveSpecification=ttl)
    item = key | {"expires": {"N": str(int(time.time()) - 60)}}
    ddb.put_item(**name, Item=item)
    assert ddb.get_item(**name, Key=key)["Item"] == item
    assert ddb.scan(**name)["Items"] == [item]
    assert ddb.execute_statement(Statement="SELECT * FROM tokens WHERE id = 'a'")["Items"] == [item]
    batch = ddb.batch_get_item(RequestItems={"tokens": {"Keys": [key]}})
    assert batch["Responses"] == {"tokens": [item]}
    read = ddb.transact_get_items(TransactItems=[{"Get": name | {"Key": key}}])
    assert read["Responses"] == [{"Item": item}]
    exists = name | {"Key": key, "ConditionExpression": "attribute_exists(id)"}
    ddb.transact_write_items(TransactItems=[{"ConditionCheck": exists}])
    with connect(seeds) as db:
        table = db.transactions.table("tokens")
        assert (table.get("a"), table.batch_get(["a"]), [*table.scan()]) == (None, [None], [])
        ddb.update_item(**exists, UpdateExpression="REMOVE expires")
        assert table.get("a") == key
