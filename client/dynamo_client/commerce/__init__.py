"""Carts, logins and a catalog, each on tables that it creates (design/commerce.md)."""
