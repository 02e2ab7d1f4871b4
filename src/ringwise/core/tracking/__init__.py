"""This package invalidates the caches of clients that use CLIENT TRACKING (R18).

An invalidation never overtakes the value that it concerns. In doubt, a client is told to drop everything. Read
tracked_keys.py first.
"""
