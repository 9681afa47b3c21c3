"""The asyncio client that connects on first use (design/clients.md#processes-and-event-loops)."""
