"""The read cache (design/clients.md#the-read-cache)."""
