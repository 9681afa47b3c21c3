"""Support for forks, threads and green threads (design/clients.md#processes-and-event-loops)."""
