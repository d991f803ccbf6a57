"""A cluster's parameters, and their translation to the engine's settings. Pure."""
