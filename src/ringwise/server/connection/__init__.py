"""A client connection: its state, the order of its commands, and its replies."""
