"""The demo: its steps, and its client."""
