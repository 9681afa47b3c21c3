"""The `dynamo.v1.Pipeline` service: batches of operations on one stream.

See design/clients.md#pipelining.
"""
