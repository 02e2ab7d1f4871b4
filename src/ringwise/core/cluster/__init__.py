"""This package says who the members are, and which of them own each slot (T1 to T4).

Both stand in one document, on which the voters agree by Paxos. So no epoch has two documents. Read ring.py first.
"""
