"""How a call reaches a peer: in process, or over gRPC behind a circuit breaker."""
