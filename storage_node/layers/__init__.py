"""Layers: the immutable files into which a segment's log is flushed and compacted. They serve reads of a page at an LSN."""
