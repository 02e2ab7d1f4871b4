"""This package brings published messages to the nodes that have subscribers (R13).

No message is delivered twice, and none is stored. Read broker.py first.
"""
