"""Storage patterns shared by the services."""
