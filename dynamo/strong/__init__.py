"""Strong tables: a linearizable register per item, decided by the majority of its owners."""
