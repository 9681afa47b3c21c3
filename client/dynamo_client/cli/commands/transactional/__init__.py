"""The variants of the commands for transactional and DynamoDB tables.

See design/transactions.md#the-cli-and-the-console.
"""
