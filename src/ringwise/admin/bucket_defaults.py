"""What RW.BUCKET answers for a bucket whose rules nobody has changed."""

UNCHANGED = {"r": "default", "w": "default", "policy": "siblings", "ttl": 0, "cache_ms": 0, "flushes": 0}
