"""This package has the programs that work on a cluster from outside.

They parse no options and draw no tables, which is the job of cli/. Read node_client.py first.
"""
