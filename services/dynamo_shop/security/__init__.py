"""A secured shop: mutual TLS between services, and a store user for each (decision 149)."""
