"""The operations of RDS. Each is an async function in a module of this folder, named like its action (dispatch.py)."""
