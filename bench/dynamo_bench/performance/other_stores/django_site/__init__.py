"""`dynamo-bench sync --django`: one Django site on dynamo-kv and on Redis."""
