"""The asyncio client that connects on first use (decision 065)."""
