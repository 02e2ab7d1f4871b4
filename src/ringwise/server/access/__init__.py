"""This package decides what a client may do, by the rights of its user and the quota of its bucket (P5, S11).

A command is checked before any part of it runs. Read screening.py first.
"""
