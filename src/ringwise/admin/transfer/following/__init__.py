"""This package goes on copying what changes in Redis, for `ringwise import --follow`.

It copies the present value of a changed key, and never replays a command. Read follower.py first.
"""
