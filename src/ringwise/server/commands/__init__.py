"""This package has the Redis commands, with a folder for each family.

A command is served only if it has a row in the table, from which COMMAND and the reference page are made, too. Read
table.py first.
"""
