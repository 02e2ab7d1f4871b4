"""This package has the asynchronous client: its methods, its handles and its pool of connections.

A connection with an abandoned reply is closed, and never used again. Read client.py first.
"""
