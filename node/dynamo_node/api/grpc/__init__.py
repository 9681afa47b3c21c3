"""The gRPC server: translates between protobuf messages and the API services."""
