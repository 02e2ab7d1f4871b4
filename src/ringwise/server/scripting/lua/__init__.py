"""Lua 5.1 with the libraries of Redis, for untrusted scripts. It knows nothing of keys or of the cluster."""
