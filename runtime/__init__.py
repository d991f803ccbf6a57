"""Infrastructure that all services share: clock, disk, transport, logs, metrics, startup and shutdown."""
