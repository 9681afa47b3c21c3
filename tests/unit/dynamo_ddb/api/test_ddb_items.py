"""Items, queries, batches, transactions and PartiQL through boto3."""

from concurrent.futures import ThreadPoolExecutor
from random import Random
from typing import Any

import pytest
from drivers.ddb_clients import Client, build_index, create_table, placeholders, refused, wire

from dynamo_client.transactions.cluster_store import ClusterStore
from dynamo_ddb.operations import batches, transactions

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def plain(ddb: Client) -> str:
    return create_table(ddb)


@pytest.fixture(scope="module")
def orders(ddb: Client) -> str:
    """Customers `a` and `b` have the orders -2 to 7; the even ones have a product."""
    table = create_table(
        ddb,
        {"sk": "N", "product": "B", "price": "N"},
        LocalSecondaryIndexes=[build_index("by_price", "pk", "price", projection="KEYS_ONLY")],
        GlobalSecondaryIndexes=[
            build_index(
                "by_product", "product", "price", projection="INCLUDE", NonKeyAttributes=["note"]
            )
        ],
    )
    items = [
        wire(pk=pk, sk=sk, price=10 - sk, note="n", secret="s")
        | ({} if sk % 2 else wire(product=b"\xff\0"))
        for pk in "ab"
        for sk in range(-2, 8)
    ]
    ddb.batch_write_item(RequestItems={table: [{"PutRequest": {"Item": each}} for each in items]})
    return table


def read_all(call: Any, **request: Any) -> list[dict[str, Any]]:
    page = call(**request)
    if "LastEvaluatedKey" not in page:
        return page["Items"]
    return page["Items"] + read_all(
        call, **request | {"ExclusiveStartKey": page["LastEvaluatedKey"]}
    )


def numbers(items: list[dict[str, Any]], name: str = "sk") -> list[int]:
    return [int(item[name]["N"]) for item in items]


def test_writes_return_what_they_replaced_and_what_they_cost(ddb: Client, plain: str) -> None:
    key, item = wire(pk="one"), wire(pk="one", n=10**37 + 1, text="x" * 1500)
    put = ddb.put_item(TableName=plain, Item=item, ReturnConsumedCapacity="TOTAL")
    assert put["ConsumedCapacity"] == {"TableName": plain, "CapacityUnits": 2}
    got = ddb.get_item(TableName=plain, Key=key, ReturnConsumedCapacity="TOTAL")
    assert (got["Item"], got["ConsumedCapacity"]["CapacityUnits"]) == (item, 0.5)
    updated = ddb.update_item(
        TableName=plain,
        Key=key,
        UpdateExpression="ADD n :n",
        ExpressionAttributeValues=placeholders(n=1),
        ReturnValues="UPDATED_NEW",
    )
    assert updated["Attributes"] == wire(n=10**37 + 2)
    with refused("ConditionalCheckFailedException") as failure:
        ddb.delete_item(
            TableName=plain,
            Key=key,
            ConditionExpression="attribute_not_exists(n)",
            ReturnValuesOnConditionCheckFailure="ALL_OLD",
        )
    deleted = ddb.delete_item(TableName=plain, Key=key, ReturnValues="ALL_OLD")
    assert deleted["Attributes"] == failure["Item"] == item | updated["Attributes"]
    assert "Item" not in ddb.get_item(TableName=plain, Key=key)


def test_concurrent_increments_all_count(ddb: Client, plain: str) -> None:
    def increment(_: int) -> int:
        response = ddb.update_item(
            TableName=plain,
            Key=wire(pk="counter"),
            UpdateExpression="ADD n :n",
            ExpressionAttributeValues=placeholders(n=1),
            ReturnValues="ALL_NEW",
        )
        return int(response["Attributes"]["n"]["N"])

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(increment, range(32))) == list(range(1, 33))


def test_an_item_may_have_400_kb_and_no_more(ddb: Client, plain: str) -> None:
    largest = wire(pk="big", v="x" * (400 * 1024 - 6))
    ddb.put_item(TableName=plain, Item=largest)
    with refused("ValidationException", "Item size"):
        ddb.put_item(TableName=plain, Item=largest | wire(w=""))
    with refused("ValidationException", "Item size"):
        ddb.update_item(TableName=plain, Key=wire(pk="big"), UpdateExpression="SET w = pk")
    assert ddb.get_item(TableName=plain, Key=wire(pk="big"))["Item"] == largest


@pytest.mark.parametrize("is_forward", [True, False])
def test_queries_page_through_a_range_in_order(ddb: Client, orders: str, is_forward: bool) -> None:
    request = {"TableName": orders, "Limit": 2, "ScanIndexForward": is_forward}
    step = 1 if is_forward else -1
    items = read_all(
        ddb.query,
        KeyConditionExpression="pk = :pk AND sk BETWEEN :low AND :high",
        FilterExpression="price <> :price",
        ExpressionAttributeValues=placeholders(pk="a", low=-1, high=4, price=8),
        **request,
    )
    assert numbers(items) == [-1, 0, 1, 3, 4][::step]
    entries = read_all(
        ddb.query,
        IndexName="by_product",
        KeyConditionExpression="product = :product AND price <= :price",
        ExpressionAttributeValues=placeholders(product=b"\xff\0", price=8),
        **request | {"Limit": 3},
    )
    assert numbers(entries, "price") == [4, 4, 6, 6, 8, 8][::step]
    assert {frozenset(entry) for entry in entries} == {
        frozenset(("pk", "sk", "product", "price", "note"))
    }


def test_only_a_local_index_fetches_unprojected_attributes(ddb: Client, orders: str) -> None:
    request = {
        "TableName": orders,
        "IndexName": "by_price",
        "KeyConditionExpression": "pk = :pk",
        "ExpressionAttributeValues": placeholders(pk="b"),
        "Limit": 1,
    }
    assert ddb.query(**request)["Items"] == [wire(pk="b", sk=7, price=3)]
    assert ddb.query(**request, ProjectionExpression="secret")["Items"] == [wire(secret="s")]
    with refused("ValidationException", "does not project [secret]"):
        ddb.scan(TableName=orders, IndexName="by_product", ProjectionExpression="secret")
    with refused("ValidationException", "starting key"):
        ddb.query(**request, ExclusiveStartKey=wire(pk="a", sk=7, price=3))
    with refused("ValidationException", "Index Key"):
        ddb.put_item(TableName=orders, Item=wire(pk="c", sk=1, price="free"))


def test_segments_divide_a_scan(ddb: Client, orders: str) -> None:
    segments = [
        read_all(ddb.scan, TableName=orders, Segment=segment, TotalSegments=3, Limit=7)
        for segment in range(3)
    ]
    assert sorted(numbers([item for each in segments for item in each])) == sorted(
        [*range(-2, 8)] * 2
    )
    assert ddb.scan(TableName=orders, IndexName="by_product", Select="COUNT")["Count"] == 10


def test_pages_and_batches_stop_at_their_size_limits(
    ddb: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    table, keys = create_table(ddb, {"sk": "N"}), [wire(pk="a", sk=sk) for sk in range(4)]
    puts = [{"PutRequest": {"Item": key | wire(v="x" * 360_000)}} for key in keys]
    assert ddb.batch_write_item(RequestItems={table: puts})["UnprocessedItems"] == {}
    assert ddb.scan(TableName=table, Select="COUNT")["LastEvaluatedKey"] == keys[2]
    monkeypatch.setattr(batches, "RESPONSE_BYTES_MAX", 1 << 20)
    entry = {"Keys": keys, "ProjectionExpression": "sk"}
    response = ddb.batch_get_item(RequestItems={table: entry})
    assert response["Responses"] == {table: [wire(sk=0), wire(sk=1)]}
    assert response["UnprocessedKeys"] == {table: entry | {"Keys": keys[2:]}}
    monkeypatch.setattr(transactions, "TRANSACTION_BYTES_MAX", 1 << 19)
    gets = [{"Get": {"TableName": table, "Key": key}} for key in keys]
    for count in (2, 4):
        with refused("ValidationException", "cannot exceed 4MB"):
            ddb.transact_get_items(TransactItems=gets[:count])


def test_a_batch_writes_each_table_together(ddb: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    tables, swaps, swap_all = [create_table(ddb), create_table(ddb)], [], ClusterStore.swap_all

    def count(store: ClusterStore, together: Any, deadline_ms: float) -> Any:
        swaps.append(len(together))
        return swap_all(store, together, deadline_ms)

    monkeypatch.setattr(ClusterStore, "swap_all", count)
    items = [wire(pk=key, v=1) for key in "abcd"]
    puts = [{"PutRequest": {"Item": each}} for each in items]
    ddb.batch_write_item(RequestItems={tables[0]: puts, tables[1]: puts[:3]})
    assert sorted(swaps) == [3, 4]
    deletes = [{"DeleteRequest": {"Key": wire(pk=key)}} for key in ("a", "absent")]
    writes = [*deletes, puts[1], {"PutRequest": {"Item": wire(pk="c", v=2)}}]
    response = ddb.batch_write_item(
        RequestItems={tables[0]: writes}, ReturnConsumedCapacity="TOTAL"
    )
    assert (response["UnprocessedItems"], response["ConsumedCapacity"][0]["CapacityUnits"]) == (
        {},
        4,
    )
    found = [sorted(ddb.scan(TableName=each)["Items"], key=str) for each in tables]
    assert found == [[items[1], wire(pk="c", v=2), items[3]], items[:3]]


def test_an_invalid_batch_writes_nothing(ddb: Client, plain: str) -> None:
    puts = [{"PutRequest": {"Item": item}} for item in (wire(pk="batch"), wire(pk=1))]
    with refused("ValidationException"):
        ddb.batch_write_item(RequestItems={plain: puts})
    assert "Item" not in ddb.get_item(TableName=plain, Key=wire(pk="batch"))


def test_a_transaction_applies_once_or_not_at_all(ddb: Client, plain: str) -> None:
    def transfer(amount: int, token: str) -> None:
        updates = [
            {"Key": wire(pk=account), "ExpressionAttributeValues": placeholders(n=amount)} | change
            for account, change in (
                ("to", {"UpdateExpression": "ADD n :n"}),
                ("from", {"UpdateExpression": "SET n = n - :n", "ConditionExpression": "n >= :n"}),
            )
        ]
        actions = [{"Update": {"TableName": plain, **update}} for update in updates]
        ddb.transact_write_items(TransactItems=actions, ClientRequestToken=token)

    ddb.put_item(TableName=plain, Item=wire(pk="from", n=10))
    transfer(4, "first")
    transfer(4, "first")
    with refused("IdempotentParameterMismatchException"):
        transfer(5, "first")
    with refused("TransactionCanceledException") as failure:
        transfer(7, "second")
    codes = [reason["Code"] for reason in failure["CancellationReasons"]]
    assert codes == ["None", "ConditionalCheckFailed"]
    gets = [
        {"Get": {"TableName": plain, "Key": wire(pk=pk), "ProjectionExpression": "n"}}
        for pk in ("from", "absent", "to")
    ]
    responses = ddb.transact_get_items(TransactItems=gets)["Responses"]
    assert responses == [{"Item": wire(n=6)}, {}, {"Item": wire(n=4)}]


def test_a_select_resumes_across_partitions(ddb: Client, orders: str) -> None:
    statement = f"SELECT pk, sk FROM \"{orders}\" WHERE pk IN ['a', 'b'] AND sk > 4"
    page = ddb.execute_statement(Statement=statement, Limit=2)
    items, token = page["Items"], page["NextToken"]
    while "NextToken" in page:
        page = ddb.execute_statement(Statement=statement, Limit=2, NextToken=page["NextToken"])
        items += page["Items"]
    assert items == [wire(pk=pk, sk=sk) for pk in "ab" for sk in (5, 6, 7)]
    with refused("ValidationException", "NextToken"):
        ddb.execute_statement(Statement=f'SELECT * FROM "{orders}"', NextToken=token)


def test_statements_fail_alone_in_a_batch_and_together_in_a_transaction(
    ddb: Client, plain: str
) -> None:
    def inserts(*keys: str) -> list[dict[str, Any]]:
        text = f"INSERT INTO \"{plain}\" VALUE {{'pk': ?}}"
        return [{"Statement": text, "Parameters": [{"S": key}]} for key in keys]

    ddb.execute_statement(**inserts("p1")[0])
    responses = ddb.batch_execute_statement(Statements=inserts("p1", "p2"))["Responses"]
    assert [each.get("Error", {}).get("Code") for each in responses] == ["DuplicateItem", None]
    with refused("TransactionCanceledException"):
        ddb.execute_transaction(TransactStatements=inserts("p3", "p2"))
    found = ddb.execute_statement(Statement=f"SELECT * FROM \"{plain}\" WHERE pk IN ['p2', 'p3']")
    assert found["Items"] == [wire(pk="p2")]


def test_key_conditions_alone_may_accompany_expressions(ddb: Client, orders: str) -> None:
    keys = {"pk": {"ComparisonOperator": "EQ", "AttributeValueList": [{"S": "a"}]}}
    request = {"TableName": orders, "KeyConditions": keys, "ProjectionExpression": "sk"}
    found = ddb.query(**request, FilterExpression="attribute_exists(product)")["Items"]
    assert found == [wire(sk=sk) for sk in range(-2, 8, 2)]
    for mixed in ({"QueryFilter": keys}, {"KeyConditionExpression": "pk = a"}):
        with refused("ValidationException", "both expression and non-expression"):
            ddb.query(**request, **mixed)


def test_an_update_that_only_removes_creates_no_item(ddb: Client, plain: str) -> None:
    target = {"TableName": plain, "Key": wire(pk="never")}
    response = ddb.update_item(
        **target,
        UpdateExpression="REMOVE a, b.c DELETE d :d",
        ExpressionAttributeValues={":d": {"NS": ["1"]}},
        ReturnValues="ALL_NEW",
    )
    assert "Attributes" not in response
    assert "Item" not in ddb.get_item(**target)


def test_updated_new_reads_its_paths_in_the_new_item(ddb: Client, plain: str) -> None:
    ddb.put_item(TableName=plain, Item={**wire(pk="list"), "l": {"L": [{"S": "a"}, {"S": "b"}]}})
    response = ddb.update_item(
        TableName=plain,
        Key=wire(pk="list"),
        UpdateExpression="REMOVE l[0] SET l[9] = pk",
        ReturnValues="UPDATED_NEW",
    )
    assert response["Attributes"] == {"l": {"L": [{"S": "b"}]}}


def test_the_first_invalid_part_of_a_request_is_reported(ddb: Client, plain: str) -> None:
    puts = [{"Put": {"TableName": plain, "Item": wire(pk=key)}} for key in ("valid", 1, 2)]
    with refused("TransactionCanceledException", "[None, ValidationError, None]"):
        ddb.transact_write_items(TransactItems=puts)
    with refused("ValidationException", "numeric value"):
        ddb.batch_write_item(RequestItems={"absent": [{"PutRequest": {"Item": {"a": {"N": "x"}}}}]})


def test_an_item_that_compresses_badly_is_stored(ddb: Client) -> None:
    table, random = create_table(ddb), Random(1)
    members = {random.randbytes(16) for _ in range(25_550)}
    ddb.put_item(TableName=table, Item={"pk": {"S": "a"}, "members": {"BS": [*members]}})
    item = ddb.get_item(TableName=table, Key={"pk": {"S": "a"}})["Item"]
    assert set(item["members"]["BS"]) == members


def test_reads_of_many_items_span_fetches_ranges_and_tables(ddb: Client) -> None:
    tables = [create_table(ddb, {"sk": "N"}) for _ in range(2)]
    items = [wire(pk=key, sk=number) for key in "ac" for number in range(70)]
    for table, stored in zip(tables, (items, items[:10]), strict=True):
        for at in range(0, len(stored), 25):
            puts = [{"PutRequest": {"Item": item}} for item in stored[at : at + 25]]
            ddb.batch_write_item(RequestItems={table: puts})

    request = {"Statement": f"""SELECT * FROM "{tables[0]}" WHERE pk IN ['a', 'b', 'c']"""}
    first = ddb.execute_statement(**request, Limit=75)
    second = ddb.execute_statement(**request, Limit=75, NextToken=first["NextToken"])
    assert (first["Items"], second["Items"]) == (items[:75], items[75:])
    assert "NextToken" not in second

    found = ddb.batch_get_item(RequestItems={table: {"Keys": items[:40]} for table in tables})
    assert found["Responses"] == {tables[0]: items[:40], tables[1]: items[:10]}


def test_an_empty_key_makes_a_transaction_invalid(ddb: Client, plain: str, orders: str) -> None:
    keyed = {"TableName": plain, "Key": wire(pk="")}
    for action in (
        {"Update": keyed | {"UpdateExpression": "REMOVE a"}},
        {"ConditionCheck": keyed | {"ConditionExpression": "attribute_exists(a)"}},
        {"Delete": keyed},
        {"Put": {"TableName": plain, "Item": wire(pk="")}},
        {"Put": {"TableName": orders, "Item": wire(pk="c", sk=1, price=1, product=b"")}},
    ):
        with refused("ValidationException"):
            ddb.transact_write_items(TransactItems=[action])
    with refused("ValidationException"):
        ddb.transact_get_items(TransactItems=[{"Get": keyed}])
