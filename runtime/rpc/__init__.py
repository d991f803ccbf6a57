"""Requests and streams between processes: the transport, its wire format, and admission of connections."""
