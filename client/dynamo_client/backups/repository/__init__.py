"""Full and incremental backups in a directory or an S3 bucket (decision 102)."""
