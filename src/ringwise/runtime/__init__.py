"""This package runs a node on a real machine, with an event loop, sockets, timers and threads.

One thread runs all protocols. Work that blocks goes to a worker, and its result comes in a later turn. Read serve.py
first.
"""
