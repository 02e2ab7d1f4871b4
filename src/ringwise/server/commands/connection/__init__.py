"""This package has the commands on connections, such as HELLO, AUTH, CLIENT and WAIT.

None of them changes the value of a key. Read connection.py first.
"""
