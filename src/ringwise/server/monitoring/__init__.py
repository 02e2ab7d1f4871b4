"""What a node counts of its commands, for INFO, SLOWLOG and RW.HOT."""
