"""The entry points of the images: a whole deployment (docs/operate/container.md), or one machine
(docs/operate/compose.md)."""
