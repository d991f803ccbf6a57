"""TLS for clients of a database engine."""

import ssl


def unverified_tls() -> ssl.SSLContext:
    """Return a TLS context that verifies nothing, because an instance's certificate may be self-signed."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context
