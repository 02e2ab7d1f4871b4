"""This package publishes key events, the messages about changes of keys (R13).

The first live owner of a key publishes its events in their order, once the change is acknowledged. Read publisher.py
first.
"""
