"""This package keeps the state of a client's connection, and orders its commands and replies.

Replies leave in the order of the commands, and the commands on one key take effect in that order (B1). Read session.py
first.
"""
