"""A DynamoDB-compatible API: stateless gateways on the client."""
