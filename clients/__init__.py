"""The RPC clients of all services, and the conversions between messages and our own types.

deployment/ reaches a whole deployment, for commands and workers.
"""
