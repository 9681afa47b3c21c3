"""E-commerce gRPC services built on the store, and the `dynamo-shop` command."""
