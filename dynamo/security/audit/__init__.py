"""Each node's tamper-evident logs of admin actions and denials (decision 110)."""
