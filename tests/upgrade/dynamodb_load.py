"""DynamoDB requests for the rolling upgrade test: `dynamodb_load.py URL...`.

Reports like upgrade_load.py, and retries nothing. Each request goes to the next gateway, so tokens
and shard iterators pass between releases.
"""

import sys
from itertools import cycle
from pathlib import Path

from drivers.ddb_clients import build_index, create_client, create_table, placeholders, wire
from timing.polling import poll

is_stopping = Path("stop").exists
ROUNDS_MAX = 100_000
OPERATIONS_PER_ROUND = 5


class StreamReader:
    def __init__(self, urls, arn):
        self.totals = []
        self._clients = cycle([create_client(url, "dynamodbstreams") for url in urls])
        stream = next(self._clients).describe_stream(StreamArn=arn)["StreamDescription"]
        start = {"StreamArn": arn, "ShardIteratorType": "TRIM_HORIZON"}
        self._iterators = [
            next(self._clients).get_shard_iterator(ShardId=shard["ShardId"], **start)[
                "ShardIterator"
            ]
            for shard in stream["Shards"]
        ]

    def read(self):
        """Return the counter's totals so far."""
        client = next(self._clients)
        for shard, iterator in enumerate(self._iterators):
            page = client.get_records(ShardIterator=iterator)
            self._iterators[shard] = page["NextShardIterator"]
            images = [record["dynamodb"]["NewImage"] for record in page["Records"]]
            self.totals += [int(image["paid"]["N"]) for image in images if "paid" in image]
        return self.totals


def run_round(clients, table, number):
    update = {
        "TableName": table,
        "Key": wire(pk="counter"),
        "UpdateExpression": "ADD paid :one",
        "ExpressionAttributeValues": placeholders(one=1),
    }
    put = {"TableName": table, "Item": wire(pk=f"receipt {number}", payment=number)}
    for _ in range(2):
        next(clients).transact_write_items(
            TransactItems=[{"Update": update}, {"Put": put}], ClientRequestToken=f"pay-{number}"
        )
    counter = next(clients).get_item(TableName=table, Key=wire(pk="counter"))["Item"]
    assert counter == wire(pk="counter", paid=number)
    found = next(clients).query(
        TableName=table,
        IndexName="by-payment",
        KeyConditionExpression="payment = :n",
        ExpressionAttributeValues=placeholders(n=number),
    )
    assert found["Items"] == [put["Item"]]


def main(*urls):
    clients = cycle([create_client(url) for url in urls])
    table = create_table(
        next(clients),
        {"payment": "N"},
        GlobalSecondaryIndexes=[build_index("by-payment", "payment")],
        StreamSpecification={"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    )
    arn = next(clients).describe_table(TableName=table)["Table"]["LatestStreamArn"]
    stream, rounds = StreamReader(urls, arn), 0
    while not is_stopping() and rounds < ROUNDS_MAX:
        rounds += 1
        run_round(clients, table, rounds)
        next(clients)  # The other gateway starts the next round.
        stream.read()
        print("round", rounds, flush=True)
    poll(lambda: len(stream.read()) >= rounds)
    assert stream.totals == list(range(1, rounds + 1))
    print(rounds * OPERATIONS_PER_ROUND, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
