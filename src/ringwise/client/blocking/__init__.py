# Generated from ../asynchronous/__init__.py by scripts/generate_blocking_client.py: change that file.
"""This package has the blocking client: its methods, its handles and its pool of connections.

A connection with an abandoned reply is closed, and never used again. Read client.py first.
"""
