"""The RDS operations. Each is an async function in this package, named after its action (dispatch.py)."""
