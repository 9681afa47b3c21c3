"""The shop's gRPC services in protocol buffers."""
