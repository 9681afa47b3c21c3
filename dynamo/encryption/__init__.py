"""The key file and the cipher for encryption at rest (decision 101)."""
