"""Unmodified MySQL as the engine of an instance. Start reading at server.py."""
