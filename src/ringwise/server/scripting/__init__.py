"""Scripts and functions: how they start, the commands that they call, and Lua."""
