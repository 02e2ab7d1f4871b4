"""Nodes as child processes, for `ringwise dev` and `ringwise serve --processes`."""
