"""This package runs untrusted scripts in Lua 5.1, with the libraries of Redis.

It limits their time and memory, and knows nothing of keys or of the cluster. Read interpreter.py first.
"""
