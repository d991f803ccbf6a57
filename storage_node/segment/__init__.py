"""The state machine of a segment. Pure: it receives events, and returns what the caller must do."""
