"""The RDS operations that return to an earlier state: restores, clones and backtracks."""
