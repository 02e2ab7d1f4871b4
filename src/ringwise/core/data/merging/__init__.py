"""How the versions of a key are made and merged: dots, siblings, lifetimes, and the registers of linearizable keys."""
