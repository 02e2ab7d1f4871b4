"""This package has the formats of the network: the Redis protocol for clients, and frames between nodes.

It does no I/O, and its parsers limit what they buffer. Read resp.py first.
"""
