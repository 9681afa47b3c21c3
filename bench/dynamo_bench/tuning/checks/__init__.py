"""Programs behind the published figures of the tuning commands. They need a quiet machine."""
