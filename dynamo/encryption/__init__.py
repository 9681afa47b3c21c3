"""The key file and the cipher for encryption at rest (design/storage.md#encryption-at-rest)."""
