"""In-memory storage: memtables, the change index and the memory-only engine."""
