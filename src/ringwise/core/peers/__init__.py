"""This package has the messages between nodes, and the requests that wait for their answers.

An answer goes to the request that has asked for it, and every queue has a limit (B3). Read requests.py first.
"""
