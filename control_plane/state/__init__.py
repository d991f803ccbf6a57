"""The control plane's stored records, and the state transitions that several features share. Pure."""
