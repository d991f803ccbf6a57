"""The entry points of the containers: a whole cluster (docs/container.md), or one machine (docs/compose.md)."""
