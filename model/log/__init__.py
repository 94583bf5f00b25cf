"""What a log entry holds: effects, their origins, and the receipts of idempotency keys."""
