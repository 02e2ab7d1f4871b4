"""Every condition and expiry of a request is obeyed or refused."""

import json

import pytest
from tests.server.http_client import Http, told

KEY = "/api/v1/kv/k"
BATCH = "/api/v1/batch/put"
ENVELOPE = b'{"value": "new", "ttl": 60}'


@pytest.fixture
def http():
    http = Http()
    http("PUT", KEY, {"value": "old"})
    return http


def values(http):
    found = told(http("GET", KEY))
    return sorted(each["value"] for each in found.get("siblings", [found]) if "value" in each)


@pytest.mark.parametrize("before", [None, "deleted", "expired"])
def test_two_first_writes_both_survive(before):
    http = Http()
    if before:
        http("PUT", KEY, {"value": "old", "ttl": 1})
        if before == "deleted":
            http("DELETE", KEY)
        http.node.now.wall_ms += 1000
    missing = http("GET", KEY)
    (in_batch,) = told(http("POST", "/api/v1/batch/get", {"keys": ["k"]}))["results"]
    assert missing.status == in_batch["status"] == 404
    assert missing.headers["X-Ringwise-Context"] == told(missing)["context"] == in_batch["context"]
    for value in ("apples", "pears"):
        http("PUT", KEY, {"value": value, "context": in_batch["context"]})
    assert values(http) == ["apples", "pears"]


@pytest.mark.parametrize(
    "header",
    ["If-None-Match: *", 'If-Match: W/"x"', "If-Unmodified-Since: x", f"X-Ringwise-Context: {'A' * 20}", "Expires: x"],
)
def test_a_batch_refuses_a_condition_for_all_its_items(http, header):
    name, value = header.split(": ")
    answer = http("POST", BATCH, {"items": [{"key": "k", "value": "new"}]}, **{name: value})
    assert answer.status in (400, 501) and name.lower() in told(answer)["message"].lower()
    assert values(http) == ["old"]


@pytest.mark.parametrize("method", ["PUT", "DELETE"])
@pytest.mark.parametrize(
    "header",
    [
        "Content-Range: bytes 0-2/10",
        "Range: bytes=0-2",
        'If-Range: "x"',
        "Expires: 3600",
        "Expires: Sat, 01 Jan 2150 00:00:00 GMT",
        "X-Ringwise-TTL: 60",
        "X-Ringwise-Contxt: abc",
        "If-None-Match: without-quotes",
        "If-None-Match: ",
    ],
)
def test_a_write_refuses_a_header_that_it_cannot_obey(http, method, header):
    name, value = header.split(": ")
    answer = http(method, KEY, b"new" if method == "PUT" else None, **{name: value})
    assert answer.status == (412 if name == "If-None-Match" else 400)
    assert name.lower() in told(answer)["message"].lower()
    assert values(http) == ["old"]


@pytest.mark.parametrize("expires", ["0", "-1", "Thu, 01 Jan 1970 00:00:00 GMT"])
def test_a_write_may_have_the_headers_that_keep_caches_away(http, expires):
    assert http("PUT", KEY, {"value": "new"}, Expires=expires, If_Modified_Since="0", Pragma="no-cache").status == 200
    assert told(http("GET", KEY))["ttl"] is None


def test_a_read_obeys_if_match_and_may_answer_a_range_in_full(http):
    etag = http("GET", KEY).headers["ETag"]
    assert http("GET", KEY, If_Match='W/"other"').status == 412
    assert http("GET", KEY, If_Match=etag, Range="bytes=0-1", If_Modified_Since="0").status == 200
    assert http("GET", "/api/v1/kv", If_None_Match="*").status == 400


def test_a_deletion_obeys_the_context_in_its_body(http):
    context = told(http("GET", KEY))["context"]
    http("PUT", KEY, {"value": "newer"})
    assert http("DELETE", KEY, {"context": context}).status == 204
    assert http("DELETE", KEY, {"context": context, "if_current": True}).status == 412
    for body in ({"contxt": context}, {"context": ""}, context.encode()):
        assert http("DELETE", KEY, body).status == 400
    assert values(http) == ["newer"]
    assert http("DELETE", KEY, {}).status == 204 and values(http) == []


@pytest.mark.parametrize(
    ("query", "body"), [("ttl=60", {"ttl": 5}), ("ttl=60", {"ttl": None}), ("flags=1", {"flags": 2})]
)
def test_the_query_and_the_body_must_agree(http, query, body):
    assert http("PUT", f"{KEY}?{query}", {"value": "new", **body}).status == 409
    assert values(http) == ["old"]
    assert http("PUT", f"{KEY}?ttl=60&flags=2", {"value": "new", "ttl": 60, "flags": 2}).status == 200


@pytest.mark.parametrize("content_type", ["text/plain;charset=UTF-8", ""])
@pytest.mark.parametrize(
    "body", [ENVELOPE, b"\n " + ENVELOPE, ENVELOPE.decode().encode("utf-16"), b'{"value_base64": ""}']
)
def test_the_json_of_a_put_without_its_type_is_refused(http, content_type, body):
    answer = http("PUT", KEY, body, Content_Type=content_type)
    assert answer.status == 415
    assert "application/json" in told(answer)["message"] and "?raw" in told(answer)["message"]
    assert values(http) == ["old"]
    assert http("PUT", KEY + "?raw", body, Content_Type=content_type).status == 200
    assert http("GET", KEY + "?raw").body == body


@pytest.mark.parametrize(
    "text", [json.dumps({"sensor": 1, "value": 3}), '{"ttl": 1}', "{value}", "{" * 10_000, "{\xff"]
)
def test_other_text_is_stored_as_it_is(http, text):
    assert http("PUT", KEY, text.encode("latin-1")).status == 200
    assert http("GET", KEY + "?raw").body == text.encode("latin-1")
