"""Export and import: keys move between a cluster, a file of JSON Lines and a Redis (docs/operate/moving-in.md)."""
