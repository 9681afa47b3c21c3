"""A page that meets only deleted items ends with a `LastEvaluatedKey`, on a real store."""

import pytest
from drivers.ddb_clients import build_key_schema, build_types
from timing.polling import poll

from dynamo.protocol import PROTOCOL_MAX
from dynamo.replica import range_reader
from dynamo.transactions.storage import retrying
from dynamo_client.sync import connect
from dynamo_ddb.operations import pages
from dynamo_ddb.tables import catalog

pytestmark = pytest.mark.slow

DELETED = 300
TABLE = {"TableName": "jobs"}
QUEUE = {"KeyConditionExpression": "q = :a", "ExpressionAttributeValues": {":a": {"S": "a"}}}
KIND = QUEUE | {"KeyConditionExpression": "kind = :a", "IndexName": "by-kind"}


def build_job(number):
    return {"q": {"S": "a"}, "n": {"N": str(number)}, "kind": {"S": "a"}}


JOBS = [build_job(DELETED), build_job(DELETED + 300)]


@pytest.fixture(scope="module", autouse=True)
def _fill(ddb, seeds):
    index = {"IndexName": "by-kind", "KeySchema": build_key_schema("kind", "n")}
    ddb.create_table(
        **TABLE,
        KeySchema=build_key_schema("q", "n"),
        AttributeDefinitions=build_types(q="S", n="N", kind="S"),
        GlobalSecondaryIndexes=[index | {"Projection": {"ProjectionType": "ALL"}}],
        BillingMode="PAY_PER_REQUEST",
    )
    jobs = [*map(build_job, range(DELETED + 301))]
    puts = [{"PutRequest": {"Item": job}} for job in jobs]
    keys = [{"q": job["q"], "n": job["n"]} for job in jobs if job not in JOBS]
    for writes in puts, [{"DeleteRequest": {"Key": key}} for key in keys]:
        for first in range(0, len(writes), 25):
            response = ddb.batch_write_item(RequestItems={"jobs": writes[first : first + 25]})
            assert not response["UnprocessedItems"]
    with connect(seeds) as db:
        poll(lambda: len([*db.table("tx-index.jobs").scan()]) == len(JOBS))


@pytest.fixture(autouse=True)
def _end_pages_at_once(monkeypatch):
    monkeypatch.setattr(retrying, "EMPTY_PAGE_MS", 0)
    monkeypatch.setattr(range_reader, "SCANS_MAX", 1)
    monkeypatch.setattr(pages, "SKIP_TIME_S", 0)


def read_pages(call, request, token="LastEvaluatedKey", start="ExclusiveStartKey"):
    found = [call(**request)]
    while token in found[-1]:
        assert len(found) < 500
        found.append(call(**request, **{start: found[-1][token]}))
    assert not found[0]["Items"]
    assert [item for page in found for item in page["Items"]] == JOBS
    return found


def test_a_query_ends_at_the_key_of_a_deleted_item(ddb):
    for page in read_pages(ddb.query, TABLE | QUEUE)[:-1]:
        assert page["LastEvaluatedKey"].keys() == {"q", "n"}


def test_an_index_query_ends_at_a_cursor(ddb):
    cursor = read_pages(ddb.query, TABLE | KIND)[0]["LastEvaluatedKey"]
    assert cursor.keys() == {pages.CURSOR_ATTRIBUTE}
    other = KIND | {"ExpressionAttributeValues": {":a": {"S": "b"}}}
    damaged = {pages.CURSOR_ATTRIBUTE: {"B": cursor[pages.CURSOR_ATTRIBUTE]["B"][:-1]}}
    for request, start in (other, cursor), (QUEUE, cursor), (KIND, damaged):
        with pytest.raises(ddb.exceptions.ClientError, match="ValidationException"):
            ddb.query(**TABLE, **request, ExclusiveStartKey=start)


@pytest.mark.parametrize("index", [{}, {"IndexName": "by-kind"}])
def test_scan(ddb, index):
    read_pages(ddb.scan, TABLE | index)


@pytest.mark.parametrize(
    "source",
    ["jobs", "jobs WHERE q IN ['0', 'a', 'b']", "jobs.\"by-kind\" WHERE kind IN ['0', 'a']"],
)
def test_partiql(ddb, source):
    request = {"Statement": f"SELECT * FROM {source}"}
    read_pages(ddb.execute_statement, request, "NextToken", "NextToken")


@pytest.mark.parametrize(("operation", "fields"), [("scan", {}), ("query", KIND)])
def test_no_page_ends_at_a_cursor_before_the_upgrade_is_finalized(
    ddb, monkeypatch, operation, fields
):
    monkeypatch.setattr(catalog, "V_BOOKMARKS", PROTOCOL_MAX + 1)
    found = [*ddb.get_paginator(operation).paginate(**TABLE, **fields)]
    assert [item for page in found for item in page["Items"]] == JOBS
    assert not any(pages.CURSOR_ATTRIBUTE in page.get("LastEvaluatedKey", ()) for page in found)
