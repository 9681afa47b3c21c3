"""DynamoDB tables on top of the client's transactional tables."""
