"""Order confirmation emails over SMTP."""
