"""`ringwise events`"""

from tests.cli.in_process import Site


def test_it_sets_and_shows_the_setting_of_the_cluster(monkeypatch):
    site = Site(monkeypatch, 3)
    assert site.ringwise("events").output == "key events: off\n"
    assert site.ringwise("events", "KEA").output == "key events: AKE\n"
    assert site.ask("CONFIG GET notify-keyspace-events", 2)[1] == "AKE"
    wrong = site.ringwise("events", "KQ")
    assert wrong.exit_code and "Invalid event class" in str(wrong.exception)
    assert '"events": ""' in site.ringwise("events", "off", "--json").output
