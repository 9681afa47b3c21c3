"""Users, roles, access keys, rate limits and the audit log.

See design/security.md#authorization and design/security.md#audit-logs.
"""
