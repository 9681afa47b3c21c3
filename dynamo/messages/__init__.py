"""Wire messages by topic. `topics` lists them, and `registry` has those that were imported."""
