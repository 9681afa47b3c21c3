"""One module per group of `dynamo` commands."""
