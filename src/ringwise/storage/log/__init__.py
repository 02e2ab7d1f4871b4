"""This package appends to the commit log, syncs it, and replays it at a start (S2, S3).

A torn end is cut off, but damage in the middle is an error. A sync that has failed is never repeated. Read commitlog.py
first.
"""
