"""REST endpoints and their OpenAPI description, derived from the routes."""
