"""`dynamo-bench behind --events`: the latency of a steady load through routine events."""
