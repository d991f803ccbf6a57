"""What all RDS operations share: the model, unsupported parameters, pagination and idempotency."""
