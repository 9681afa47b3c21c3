"""The process that hosts services: its event loop, gRPC server, interceptor and metrics."""
