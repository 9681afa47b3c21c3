"""Reads the Online Retail data set as invoices and orders."""
