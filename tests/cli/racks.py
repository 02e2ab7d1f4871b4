"""Clusters in this process whose members have racks."""

from msgspec import structs
from sim.nodes import member_of
from tests.cli.in_process import Site
from tests.core.cluster.hosts import formed_of
from tests.core.replacing import FAST, write


def member_in(number, place):
    """A place is `rack` or `dc/rack`, and `-` stands for no rack."""
    dc, _, rack = place.rpartition("/")
    return structs.replace(member_of(number, dc), host=f"host{number}", rack=rack.strip("-"))


def in_racks(places):
    return formed_of([member_in(number, place) for number, place in enumerate(places.split())])


def site_in(places, monkeypatch, config=FAST):
    document = in_racks(places)
    monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: document)
    site = Site(monkeypatch, len(document.members), config)
    write(site, site.nodes[0], 10)
    return site
