"""Parses what users type: times, hosts, locales and URLs."""
