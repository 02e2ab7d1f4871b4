"""What the versions of each Redis type mean, and how they merge (V9)."""
