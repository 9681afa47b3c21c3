"""Files in DynamoDB's export formats: `dynamo-ddb import`, and the exports and imports on S3."""
