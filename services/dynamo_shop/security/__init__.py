"""A secured shop: mutual TLS between services, and a store user for each.

See design/shop.md#service-credentials.
"""
