"""The handlers of the API operations."""
