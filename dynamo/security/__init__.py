"""Users, roles, access keys, rate limits and the audit log (decisions 109 to 111)."""
