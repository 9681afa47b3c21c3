"""The API that a node serves beside the native protocol.

`service`, `batches`, `strong` and `streams` implement it without protobuf. `grpc` only translates.
"""
