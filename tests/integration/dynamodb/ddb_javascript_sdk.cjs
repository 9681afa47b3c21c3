// Uses the AWS SDK for JavaScript v3 on the gateway at AWS_ENDPOINT_URL. Run by test_ddb_sdks.py.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { DynamoDB, waitUntilTableExists } = require("@aws-sdk/client-dynamodb");
const { DynamoDBStreams } = require("@aws-sdk/client-dynamodb-streams");
const { DynamoDBDocument, paginateQuery } = require("@aws-sdk/lib-dynamodb");

const endpoint = process.env.AWS_ENDPOINT_URL;
assert.equal(new URL(endpoint).hostname, "127.0.0.1");
const TableName = "events";

async function readStream(StreamArn, count) {
  const streams = new DynamoDBStreams({ endpoint });
  const { Shards } = (await streams.describeStream({ StreamArn })).StreamDescription;
  for (;;) {
    const records = [];
    for (const { ShardId } of Shards) {
      const start = { StreamArn, ShardId, ShardIteratorType: "TRIM_HORIZON" };
      const { ShardIterator } = await streams.getShardIterator(start);
      records.push(...(await streams.getRecords({ ShardIterator })).Records);
    }
    if (records.length >= count) return records;
    await sleep(100);
  }
}

async function main() {
  const client = new DynamoDB({ endpoint });
  const { TableDescription } = await client.createTable({
    TableName,
    BillingMode: "PAY_PER_REQUEST",
    KeySchema: [{ AttributeName: "pk", KeyType: "HASH" }, { AttributeName: "sk", KeyType: "RANGE" }],
    AttributeDefinitions: [
      { AttributeName: "pk", AttributeType: "S" },
      { AttributeName: "sk", AttributeType: "N" },
    ],
    StreamSpecification: { StreamEnabled: true, StreamViewType: "NEW_AND_OLD_IMAGES" },
  });
  await waitUntilTableExists({ client, maxWaitTime: 60 }, { TableName });

  const documents = DynamoDBDocument.from(client);
  const items = [1, 2].map((sk) => ({
    pk: "a", sk, big: 10n ** 37n + 1n, tags: new Set(["é"]), raw: Uint8Array.of(0, 255), doc: [{ a: null }],
  }));
  await documents.transactWrite({ TransactItems: items.map((Item) => ({ Put: { TableName, Item } })) });
  const query = { TableName, KeyConditionExpression: "pk = :a", ExpressionAttributeValues: { ":a": "a" } };
  const found = [];
  for await (const page of paginateQuery({ client: documents, pageSize: 1 }, query)) found.push(...page.Items);
  assert.deepEqual(found, items);
  await assert.rejects(
    documents.put({ TableName, Item: items[0], ConditionExpression: "attribute_not_exists(pk)" }),
    { name: "ConditionalCheckFailedException" },
  );
  await documents.executeStatement({ Statement: "DELETE FROM events WHERE pk = 'a' AND sk = ?", Parameters: [2] });

  const records = await readStream(TableDescription.LatestStreamArn, 3);
  assert.deepEqual(records.map((record) => record.eventName), ["INSERT", "INSERT", "REMOVE"]);
  assert.deepEqual(records[2].dynamodb.OldImage.sk, { N: "2" });
  assert.ok(records[2].dynamodb.ApproximateCreationDateTime instanceof Date);
  console.log("ok");
}

main();
