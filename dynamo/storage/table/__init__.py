"""The LMDB table: checkpoints, compaction and page-level verification."""
