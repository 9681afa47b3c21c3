"""The embedded store: one node in the application's process, without ports.

See design/clients.md#the-embedded-store.
"""
