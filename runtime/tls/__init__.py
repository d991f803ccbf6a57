"""TLS between processes: certificates, a machine's TLS directory, and TLS on an open connection."""
