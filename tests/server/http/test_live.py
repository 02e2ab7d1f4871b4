"""The requests of the live page. tests/cluster/operation/test_live_page.py has the page in a browser."""

import re

from tests.server.http_client import Http, told

from ringwise.core.data.record import ACTOR_BYTES, Record, Sibling, encode
from ringwise.core.replication.reads.explain import ANSWERED, Copy, Explanation, Summary


def test_the_page_loads_nothing_from_elsewhere():
    answer = Http()("GET", "/live")
    assert answer.status == 200 and b"follow();" in answer.body
    assert "default-src 'none'" in answer.headers["Content-Security-Policy"]
    assert not re.search(rb'(src|href)="(https?:)?//', answer.body)


def test_a_binary_key_is_explained():
    http = Http()
    http("PUT", "/api/v1/buckets/3/kv/%ff+", b"\xfe")
    explained = told(http("GET", "/live/key?key=%ff%2b&bucket=3"))
    assert explained["key"] == {"base64": "/ys="}
    assert [sibling["value"] for sibling in explained["siblings"]] == [{"base64": "/g=="}]
    assert told(http("GET", "/live/key?key=%ff%2b"))["siblings"] == []
    assert told(http("GET", "/live/key"))["error"] == "key_empty"
    assert told(http("GET", "/live/key?key=k&bucket=none"))["error"] == "no_such_bucket"


def test_differing_summaries_of_a_large_collection_are_no_conflict():
    """To keep one of them would replace the collection by its description."""
    http, copies = Http(), []
    for number, owner in enumerate(http.node.topology.members, 1):
        actor = bytes([number]) * ACTOR_BYTES
        version = Sibling(actor, 1, number, 0, 0, "", False, b"a set of %d,000" % number)
        copies.append(Copy(owner, ANSWERED, Summary(encode(Record([(actor, 1)], [], [version])))))
    http.node.explain = lambda key, done: done(Explanation(key, 0, copies, []))
    explained = told(http("GET", "/live/key?key=k"))
    assert len(explained["siblings"]) > 1 and not explained["may_conflict"]
    assert explained["read"]["kind"] == "large collection"
