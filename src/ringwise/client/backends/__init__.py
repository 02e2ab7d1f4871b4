"""This package has the difference between the two clients: one uses asyncio, and the other threads.

Both modules offer the same names, so the rest of a client is written once. Read asynchronous.py first.
"""
