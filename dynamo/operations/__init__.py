"""Multi-request operations shared by the Python client and the gRPC API."""
