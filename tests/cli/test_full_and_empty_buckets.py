"""What the commands say about a bucket that is full, or that has to be empty."""

from tests.cli.in_process import Site


def test_status_names_a_full_bucket_once(monkeypatch):
    site = Site(monkeypatch)
    site.ask(f"RW.BUCKET CREATE shop QUOTA_MB 1; SELECT shop; SET k {'v' * 2**20}")
    for _ in range(20):
        site.pass_time(100)
    assert site.ringwise("status").output.count("its quota is reached") == 1


def test_a_change_that_needs_all_owners_counts_those_that_are_up(monkeypatch):
    site = Site(monkeypatch)
    site.kill(2)
    error = str(site.ringwise("bucket", "set", "1", "--grouped").exception)
    assert "only 2 of 3 owners" in error and "consistency level" not in error
