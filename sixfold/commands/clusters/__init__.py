"""`sixfold clusters`: creates, changes and deletes clusters, and estimates their cost."""
