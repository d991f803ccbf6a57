"""`sixfold when`, `diff`, `undo` and `restore-table`: search, compare and repair a cluster's past."""
