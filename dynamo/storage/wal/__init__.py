"""The write-ahead log: segment format, appending and crash recovery."""
