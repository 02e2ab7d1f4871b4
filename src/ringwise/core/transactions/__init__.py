"""Steps across groups (R17): two-phase commit, in which each phase is a part of an agreed step (R12)."""
