"""This package finds out which members are up, by the SWIM protocol with Lifeguard (R6).

It never changes owners or quorums, so a wrong suspicion costs only time. Read membership.py first.
"""
