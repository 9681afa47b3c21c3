"""`dynamo-bench chaos-dynamodb`: the transaction workload through real gateways and nodes."""
