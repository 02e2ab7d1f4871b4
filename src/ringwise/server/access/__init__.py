"""Users and their rights (P5), and the quotas of buckets (S11): what a client may do."""
