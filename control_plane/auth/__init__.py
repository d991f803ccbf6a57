"""Authenticates, authorizes and audits requests to the control port."""
