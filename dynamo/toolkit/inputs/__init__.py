"""Readers for the files that users give to the commands (design/backups.md#imports-and-exports).

Unreadable or ambiguous input raises `InputError`.
"""
