"""Full and incremental backups in a directory or an S3 bucket.

See design/backups.md#incremental-backups.
"""
