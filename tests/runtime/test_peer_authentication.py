"""Both ends of a link prove that they belong to the cluster, and a stranger learns nothing from either (P1)."""

from __future__ import annotations

import shutil
import ssl
from collections.abc import Callable
from datetime import timedelta
from pathlib import Path

import pytest
from tests.runtime.certificates import certificates, directory
from tests.runtime.introductions import introduce

from ringwise.core.status_conditions import Conditions
from ringwise.runtime.peer_authentication import Authenticator, NotAMember, PasswordAuthenticator, ProofExchange
from ringwise.runtime.settings import StartError
from ringwise.runtime.tls import Certificates, TlsAuthenticator

KEY, OTHER = b"k" * 32, b"o" * 32


def proofs(dials: list[bytes], accepts: list[bytes]) -> tuple[PasswordAuthenticator, PasswordAuthenticator]:
    return PasswordAuthenticator(dials, dials=True), PasswordAuthenticator(accepts, dials=False)


def tls_pair() -> tuple[TlsAuthenticator, TlsAuthenticator]:
    ours = certificates()
    return ours.authenticator(True), ours.authenticator(False)


@pytest.mark.parametrize("size", [1, 10_000])
@pytest.mark.parametrize("pair", [lambda: proofs([KEY], [OTHER, KEY]), lambda: proofs([KEY, OTHER], [OTHER]), tls_pair])
def test_members_authenticate_each_other(pair: Callable[[], tuple[Authenticator, Authenticator]], size: int) -> None:
    """Also while a password is being changed, and some files have two lines."""
    dialler, acceptor = pair()
    introduce(dialler, acceptor, size)
    assert dialler.authenticated and acceptor.authenticated
    frames = b"frames" * 10_000
    assert acceptor.receive(dialler.wrap(frames)) == frames and dialler.receive(acceptor.wrap(b"answer")) == b"answer"


def test_a_stranger_that_dials_gets_nothing_to_guess_a_password_with() -> None:
    dialler, acceptor = proofs([OTHER], [KEY])
    acceptor.receive(dialler.data_to_send())
    dialler.receive(acceptor.data_to_send())
    with pytest.raises(NotAMember, match="no line in common"):
        acceptor.receive(dialler.data_to_send())
    assert not acceptor.authenticated and acceptor.data_to_send() == b""


def exchanged(bindings: tuple[bytes, bytes], dials: list[bytes], accepts: list[bytes]):
    """Returns the keys that each end takes as proved, and the proofs that the accepting end has shown."""
    dialler, acceptor = ProofExchange(bindings[0], dials=True), ProofExchange(bindings[1], dials=False)
    assert dialler.receive(acceptor.message(accepts)) and acceptor.receive(dialler.message(dials))
    answer = acceptor.message(accepts)
    assert not dialler.receive(answer)
    return dialler.common(dials), acceptor.common(accepts), answer.proofs


def bindings_of(dialling: Certificates, accepting: Certificates) -> tuple[bytes, bytes]:
    dialler, acceptor = dialling.authenticator(True), accepting.authenticator(False)
    introduce(dialler, acceptor, 10_000)
    return dialler.binding, acceptor.binding


def test_inside_tls_both_ends_find_their_common_keys_and_a_stranger_gets_no_proof() -> None:
    bindings = bindings_of(certificates(), certificates(name="nowhere"))
    assert exchanged(bindings, [KEY, OTHER], [KEY])[:2] == ({KEY}, {KEY})
    assert exchanged(bindings, [OTHER], [KEY]) == (set(), set(), [])


def test_proofs_hold_only_for_the_two_certificates_of_their_link() -> None:
    member, between = certificates(), certificates(name="nowhere")
    bindings = bindings_of(member, between)[0], bindings_of(between, member)[1]
    assert exchanged(bindings, [KEY], [KEY]) == (set(), set(), [])


def test_a_stranger_that_replays_a_proof_is_refused() -> None:
    dialler, acceptor = proofs([KEY], [KEY])
    first = dialler.data_to_send()
    acceptor.receive(first)
    dialler.receive(acceptor.data_to_send())
    second = dialler.data_to_send()
    acceptor.receive(second)
    assert acceptor.authenticated
    replayed = PasswordAuthenticator([KEY], dials=False)
    replayed.receive(first)
    with pytest.raises(NotAMember):
        replayed.receive(second)
    mirrored = PasswordAuthenticator([KEY], dials=True)
    mirrored.receive(mirrored.data_to_send())  # its own bytes, sent back
    with pytest.raises(NotAMember):
        mirrored.receive(mirrored.data_to_send()[1:])


def test_a_node_without_a_password_is_refused_with_the_reason() -> None:
    with pytest.raises(NotAMember, match="offers no proof"):
        PasswordAuthenticator([KEY], dials=False).receive(b"\0\0\0\x40a frame")


def test_a_peer_without_a_certificate_or_with_another_s_or_an_expired_one_is_refused() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(directory("ours") / "ca.pem")
    context.check_hostname = False
    with pytest.raises(NotAMember, match="shows no certificate"):
        introduce(TlsAuthenticator(context, dials=True), certificates().authenticator(False))
    for authority, name, reason in (
        ("theirs", "node", "unable to get|self-signed"),
        ("ours", "expired", "has expired"),
    ):
        files = directory(authority)
        context.load_cert_chain(files / f"{name}.pem", files / f"{name}-key.pem")
        acceptor = certificates().authenticator(False)
        with pytest.raises(NotAMember, match=reason):
            introduce(TlsAuthenticator(context, dials=True), acceptor)
        assert not acceptor.authenticated
    with pytest.raises(NotAMember, match="certificate does not pass"):
        introduce(certificates().authenticator(True), certificates("theirs").authenticator(False))
    with pytest.raises(NotAMember, match="does not speak TLS"):
        certificates().authenticator(False).receive(b"\0\0\0\x40a frame of a node without TLS")


@pytest.mark.parametrize(
    ("make", "complaint"),
    [
        (lambda: certificates(name="expired"), "would refuse the certificate .*expired.pem.* has expired"),
        (lambda: certificates(trusts="theirs"), "would refuse the certificate"),
        (lambda: certificates(name="ca"), "would refuse the certificate"),
        (lambda: certificates(name="missing"), "missing.pem: No such file"),
    ],
)
def test_a_certificate_that_members_would_refuse_is_named_at_the_start(
    make: Callable[[], Certificates], complaint: str
) -> None:
    with pytest.raises(StartError, match=complaint):
        make()


def test_a_certificate_without_the_name_of_the_host_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    certificates().check_name("127.0.0.1")
    assert not caplog.text
    certificates(name="nowhere").check_name("127.0.0.1")
    assert "certificate_lacks_name" in caplog.text and "127.0.0.1" in caplog.text


def test_a_renewed_certificate_is_used_and_an_unusable_one_is_a_condition(tmp_path: Path) -> None:
    for file in directory("ours").iterdir():
        shutil.copy(file, tmp_path)
    own = Certificates(tmp_path / "node.pem", tmp_path / "node-key.pem", tmp_path / "ca.pem")
    conditions = Conditions()
    own.refresh(conditions)
    assert conditions.all() == []
    shutil.copy(tmp_path / "nowhere.pem", tmp_path / "node.pem")  # its key is not there yet
    own.refresh(conditions)
    assert [condition.name for condition in conditions.all()] == ["certificate_unusable"]
    introduce(own.authenticator(True), own.authenticator(False))
    shutil.copy(tmp_path / "nowhere-key.pem", tmp_path / "node-key.pem")
    own.refresh(conditions)
    assert conditions.all() == []
    with pytest.raises(NotAMember, match="not valid for"):
        context = ssl.create_default_context(cafile=str(tmp_path / "ca.pem"))
        introduce(TlsAuthenticator(context, dials=True, name="localhost"), TlsAuthenticator(own.clients, dials=False))


def test_a_certificate_that_ends_soon_is_a_condition(monkeypatch: pytest.MonkeyPatch) -> None:
    own, conditions = certificates(), Conditions()
    monkeypatch.setattr("ringwise.runtime.tls.WARNING_TIME", timedelta(days=10_000))
    own.refresh(conditions)
    assert [condition.name for condition in conditions.all()] == ["certificate_expires"]
