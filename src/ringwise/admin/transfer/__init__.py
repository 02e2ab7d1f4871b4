"""This package moves keys between a cluster, files and a Redis (docs/operate/moving-in.md).

It works as a client, and replaces each key in one step. The keys need not fit into memory. Read importer.py first.
"""
