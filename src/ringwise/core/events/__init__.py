"""Key events: messages about the changes of keys (R13)."""
