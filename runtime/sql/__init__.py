"""Opens Sixfold's own SQL sessions, whose settings do not depend on the user's."""
