"""What the clients of the checks send, and how their replies are judged. harness/load.py runs them."""
