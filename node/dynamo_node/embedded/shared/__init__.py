"""A store that several processes share, whose node has a process of its own.

See design/clients.md#the-embedded-store.
"""
