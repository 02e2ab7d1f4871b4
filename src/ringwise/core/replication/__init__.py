"""Coordinates the requests of clients: writes, reads, updates and scans (Dynamo, section 4.5).

Each package imports only those before it: linearizable/, reads/, writes/, keyspace/, updates/. forwarding.py
brings a request to an owner, where forward_receiver.py gives it to one of them.
"""
