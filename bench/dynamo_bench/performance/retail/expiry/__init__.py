"""The expiry drill: `dynamo-bench replay FILE --expiry`."""
