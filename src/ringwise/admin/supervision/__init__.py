"""This package runs nodes as child processes, for `ringwise dev` and `ringwise serve --processes`.

Each child is an ordinary member with a directory of its own. Read supervisor.py first.
"""
