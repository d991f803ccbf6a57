"""TLS for clients of a database engine."""

import ssl


def engine_tls(authority: str = "") -> ssl.SSLContext:
    """Return a context that requires a certificate from this CA, whatever host it names.

    Without a CA it verifies nothing, because an instance's certificate may be self-signed.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    if authority:
        context.load_verify_locations(cadata=authority)
    else:
        context.verify_mode = ssl.CERT_NONE
    return context
