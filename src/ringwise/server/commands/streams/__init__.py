"""This package has the commands on streams and their consumer groups.

They change a stream only through core/operations/, so the entries of both sides of a partition stay (V9). Read
streams.py first.
"""
