"""The HTTP listener and the JSON encoding of requests and responses."""
