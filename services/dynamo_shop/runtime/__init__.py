"""The gRPC runtime shared by all services: server, deadlines, error mapping and peers."""
