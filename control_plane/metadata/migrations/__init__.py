"""Converts the metadata that earlier releases have stored."""
