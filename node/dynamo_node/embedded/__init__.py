"""The embedded store: one node in the application's process, without ports (decision 350)."""
