"""How a command runs: its row, its arguments, its shape, and transactions."""
