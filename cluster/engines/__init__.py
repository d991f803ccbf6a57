"""The engines' versions, and what differs between them. Pure."""
