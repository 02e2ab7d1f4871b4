"""This package keeps the writes of owners that are down, and hands them over later (Dynamo, section 4.6; R2, R4).

A copy that has counted towards W is never dropped before an owner has it. Read fallbacks.py first.
"""
