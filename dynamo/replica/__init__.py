"""The replica's side of reads and writes."""
