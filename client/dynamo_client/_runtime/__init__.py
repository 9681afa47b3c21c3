"""Support for forks, threads and green threads (decision 065)."""
