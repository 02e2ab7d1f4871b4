"""This package keeps the state of a client's connection, and orders its commands and replies.

Replies leave in the order of the commands, and the commands on one key take effect in that order (B1). Read session.py
first. A connection is composed of these objects, and each one calls only those in the rows below it:

    Session                                      takes the events of the socket, and the end of each turn
    Redirector                                   answers MOVED, on the cluster port
    Pipeline                                     starts the commands in their order
    Client                                       is what a command sees of its connection
    Permit, Tracker, Subscriber                  wait for admission, and bring invalidations and messages
    ReplyQueue, Backlog                          hold the replies that have not left, and the commands that have not begun
    Transport, Window, Login, Multi, Profile, …  each keep one small piece of state

An object that needs its session asks the event loop: the reply queue for a flush, and the backlog for a later turn.

Invariant: only its own class assigns a field. The exception is the counters of the node, to which everybody adds.
"""
