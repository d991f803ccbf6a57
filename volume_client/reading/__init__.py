"""Fetches uncached pages: ReadBatcher builds requests, SegmentChooser picks a node, and NodeStream sends them to it."""
