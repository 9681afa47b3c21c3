"""The `dynamo.v1.Pipeline` service: batches of operations on one stream (decision 086)."""
