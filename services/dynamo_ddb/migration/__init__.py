"""`dynamo-ddb import`: loads items and table definitions that were exported from DynamoDB."""
