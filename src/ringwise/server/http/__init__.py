"""This package answers HTTP requests, whose connections are in runtime/http.py.

An operation needs the same rights as the Redis command that does the same (P5). Read routes.py first.
"""
