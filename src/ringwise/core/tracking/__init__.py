"""Invalidations for the caches of clients: CLIENT TRACKING (R18)."""
