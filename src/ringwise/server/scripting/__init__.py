"""This package starts scripts and functions, and runs the commands that they call.

A script may run several times, but only one run takes effect (R12, R17). Read start.py first.
"""
