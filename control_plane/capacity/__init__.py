"""Auto-pause, and autoscaling of readers."""
