"""The real client, `ApiService` and `NodeStore` on a simulated cluster under faults."""
