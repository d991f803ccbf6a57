"""The persistence of the control plane's state: one interface, and the stores behind it."""
