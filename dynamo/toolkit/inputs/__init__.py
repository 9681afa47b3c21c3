"""Tolerant readers for the files that users give to the commands.

Formats are detected by content. Unreadable or ambiguous input raises `InputError`; an assumption,
such as a legacy encoding or a skipped title row, is logged as a warning.

See design/backups.md#imports-and-exports.
"""
