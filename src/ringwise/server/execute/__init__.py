"""This package runs a command: it parses the arguments, and gives the command's function a view of its keys.

The same function serves a command that is sent alone, in a MULTI, or by a script. Read shapes.py first.
"""
