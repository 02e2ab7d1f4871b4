"""The protocols of a node live here.

They use no sockets, files, threads or clocks, so the same code runs in the simulator. Each package imports only those
below it, as docs/internals/architecture.md draws them. Read node.py first, which joins them.
"""
