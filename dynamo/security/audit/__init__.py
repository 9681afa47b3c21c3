"""Each node's tamper-evident logs of admin actions and denials (design/security.md#audit-logs)."""
