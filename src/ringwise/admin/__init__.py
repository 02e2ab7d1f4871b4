"""Programs that work on a cluster from outside. Their options and their output are in cli/."""
