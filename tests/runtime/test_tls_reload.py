"""New certificate files replace the old ones, and add nothing to them."""

import os
import ssl

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import rsa
from tests.runtime.certificates import certificates
from tests.runtime.introductions import introduce
from tests.runtime.renewal import files_of, renew_with_rsa, trust

from ringwise.cli.authority import make_certificate
from ringwise.core.status_conditions import Conditions
from ringwise.runtime.datagram_encryption import DatagramCipher
from ringwise.runtime.peer_authentication import NotAMember
from ringwise.runtime.tls import Certificates, TlsAuthenticator


@pytest.mark.parametrize("keeps_time", [False, True])
def test_peers_of_a_removed_authority_are_refused(tmp_path, keeps_time):
    files = files_of("ours", tmp_path / "own")
    own, other = Certificates(*files), Certificates(*files_of("theirs", tmp_path / "other"))
    trust(files[2], "theirs", "third", "ours")
    assert not own.refresh(Conditions()), "links stay if no authority is removed"
    introduce(other.authenticator(True), own.authenticator(False))
    before = files[2].stat()
    trust(files[2], "ours")
    if keeps_time:
        os.utime(files[2], ns=(before.st_atime_ns, before.st_mtime_ns))
    ends_links = own.refresh(Conditions())
    for dialler, acceptor in ((other, own), (own, other)):
        with pytest.raises(NotAMember, match="certificate does not pass"):
            introduce(dialler.authenticator(True), acceptor.authenticator(False))
    introduce(certificates().authenticator(True), own.authenticator(False))
    assert ends_links and not own.refresh(Conditions())


@pytest.mark.parametrize(
    ("before", "after", "is_taken"),
    [
        (["127.0.0.1"], ["other.example"], False),
        (["127.0.0.1", "localhost"], ["localhost"], False),
        (["127.0.0.1", "localhost"], ["127.0.0.1"], True),
        (["balancer.example"], ["other.example"], False),
        (["balancer.example"], ["balancer.example", "other.example"], True),
        (["*.cluster.example"], ["*.cluster.example"], True),
        (["balancer.example"], ["127.0.0.1"], True),
    ],
)
def test_a_certificate_for_another_host_is_not_taken(tmp_path, before, after, is_taken):
    def served():
        client = TlsAuthenticator(ssl._create_unverified_context(), dials=True)
        introduce(client, TlsAuthenticator(own.clients, dials=False))
        return client._object.getpeercert(True)

    files, conditions = files_of("ours", tmp_path / "own"), Conditions()
    make_certificate(tmp_path / "own", "node", before)
    own = Certificates(*files)
    own.check_name("127.0.0.1")
    first = served()
    make_certificate(tmp_path / "own", "node", after)
    own.refresh(conditions)
    assert (served() != first) == is_taken
    assert [after[0] in each.message for each in conditions.all()] == ([] if is_taken else [True])
    make_certificate(tmp_path / "own", "node", ["127.0.0.1"])
    own.refresh(conditions)
    assert served() != first and not conditions.all()


def test_an_rsa_certificate_replaces_an_ec_one(tmp_path, monkeypatch):
    own = Certificates(*files_of("ours", tmp_path / "own"))
    listening = own.clients
    renew_with_rsa(tmp_path / "own", monkeypatch)
    own.refresh(Conditions())
    client = TlsAuthenticator(ssl.create_default_context(cafile=tmp_path / "own/ca.pem"), dials=True, name="127.0.0.1")
    dialler, acceptor = own.authenticator(True), own.authenticator(False)
    introduce(client, TlsAuthenticator(listening, dials=False))
    introduce(dialler, acceptor)
    for end in (client, dialler, acceptor):
        assert isinstance(x509.load_der_x509_certificate(end._object.getpeercert(True)).public_key(), rsa.RSAPublicKey)


def test_a_peer_takes_no_part_in_gossip_until_it_has_proved_itself_again():
    own, peer = DatagramCipher(b"node01"), DatagramCipher(b"node02")
    own.add_sender(b"node02", peer.key)
    peer.add_sender(b"node01", own.key)
    earlier = peer.encrypt(b"ping", b"node01")
    assert own.decrypt(earlier) == b"ping"
    own.renew()
    assert own.decrypt(peer.encrypt(b"ping", b"node01")) is None
    assert peer.decrypt(own.encrypt(b"ping", b"node02")) is None
    own.add_sender(b"node02", peer.key)
    assert own.decrypt(peer.encrypt(b"ping", b"node01")) == b"ping" and own.decrypt(earlier) is None
