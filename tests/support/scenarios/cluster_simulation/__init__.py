"""`make sim`. It is not in `dynamo.testing`, which may import neither the client nor the node."""
