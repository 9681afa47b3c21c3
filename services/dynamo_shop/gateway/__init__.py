"""The HTTP gateway: authenticates and authorizes callers, then calls services over gRPC."""

RATE_LIMIT, SIGN_IN_LIMIT = "12000/minute", "120/minute"
"""Default limits per client address: all requests, and those that check a password or a card."""
