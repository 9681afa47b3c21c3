"""The service through which the nodes run transactions for their callers.

See design/transactions.md#the-transaction-service.
"""
