"""Types and validation shared by the services."""
