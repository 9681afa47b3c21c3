"""The asyncio runtime around the core: startup, links, storage threads and shutdown."""
