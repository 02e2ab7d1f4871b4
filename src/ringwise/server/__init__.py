"""This package serves clients: Redis commands and HTTP requests come in, and replies go out.

It has no sockets, and knows no form of a record. Read connection/session.py first.
"""
