"""What a cluster would have cost in Aurora."""
