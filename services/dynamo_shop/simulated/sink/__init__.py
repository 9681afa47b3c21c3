"""A mail server that keeps mails instead of sending them: what customers would have got."""
