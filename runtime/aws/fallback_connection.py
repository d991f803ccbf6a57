"""Connects to the fallback. `http.client` follows no redirect and uses no proxy, so nothing reaches another server."""

from http.client import HTTPConnection, HTTPSConnection
from typing import Final

ACCOUNT_HEADER: Final = "x-moto-account-id"
"""Without it, moto's ARNs would name another account than GetCallerIdentity, and Terraform would find drift."""


def connection_to(url: str, silence_s: float) -> HTTPConnection:
    """`url` comes from `read_fallback`."""
    scheme, _, address = url.partition("://")
    return (HTTPSConnection if scheme == "https" else HTTPConnection)(address, timeout=silence_s)
