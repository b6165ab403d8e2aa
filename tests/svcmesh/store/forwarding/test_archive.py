"""Snapshot archives are read completely or rejected, with Consul 1.8.7's error messages."""

import gzip
import io
import tarfile
import tracemalloc
from hashlib import sha256

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from svcmesh.raft.types import LogIndex, Membership, ServerId, SnapshotMeta, Term
from svcmesh.store.forwarding.archive import (
    ArchiveError,
    SnapshotArchive,
    count_state,
    read_archive_untrusted,
    write_archive,
)
from svcmesh.store.state import encode_command
from svcmesh.store.state.commands import KvDelete, KvSet
from svcmesh.store.state.machine import StoreState

META = SnapshotMeta(LogIndex(12), Term(2), Membership.of({ServerId("a")}, {ServerId("b")}))


def archive(*state: bytes) -> bytes:
    file = io.BytesIO()
    write_archive(file, META, state, now_ms=1795699810902)
    return file.getvalue()


def read(content: bytes) -> bytes:
    with read_archive_untrusted(io.BytesIO(content)) as found:
        return b"".join(found.state())


def tarred(**files: bytes) -> bytes:
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w:gz") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name.replace("_", "."))
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return content.getvalue()


def test_archive_round_trip() -> None:
    content = archive(b"some ", b"state")
    with read_archive_untrusted(io.BytesIO(content)) as found:
        assert found.meta.id == "2-12-1795699810902"
        assert (found.meta.index, found.meta.term, found.meta.size_bytes) == (12, 2, 10)
        assert (b"".join(found.state()), found.meta.is_svcmesh) == (b"some state", True)


def test_archive_layout_matches_consul() -> None:
    with tarfile.open(fileobj=io.BytesIO(archive(b"state")), mode="r:gz") as tar:
        assert tar.getnames() == ["meta.json", "state.bin", "SHA256SUMS"]


def test_repacked_archive_is_read() -> None:
    content = io.BytesIO(archive(b"state"))
    with tarfile.open(fileobj=content, mode="r:gz") as tar:
        files = {name: tar.extractfile(name).read() for name in sorted(tar.getnames())}
    for form in (tarfile.GNU_FORMAT, tarfile.PAX_FORMAT):
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w:gz", format=form) as tar:
            directory = tarfile.TarInfo("./")
            directory.type, directory.size = tarfile.DIRTYPE, 4096
            tar.addfile(directory)
            for name, data in files.items():
                entry = tarfile.TarInfo(f"./{name}")
                # A fractional timestamp needs a separate header.
                entry.size, entry.mtime = len(data), 1.5
                tar.addfile(entry, io.BytesIO(data))
        assert read(packed.getvalue()) == b"state"


def consul_archive(*names: str, state: bytes = b"of Consul's" * 100) -> bytes:
    """Return a Consul archive with the named files, in that order."""
    metadata = b'{"ID":"1","Index":7,"Term":1,"Version":1,"Size":1}'
    sums = f"{sha256(metadata).hexdigest()}  meta.json\n{sha256(state).hexdigest()}  state.bin\n"
    files = {"meta.json": metadata, "state.bin": state, "SHA256SUMS": sums.encode()}
    return tarred(**{name.replace(".", "_"): files[name] for name in names})


def converted(given: SnapshotArchive) -> SnapshotArchive:
    assert (given.meta.index, given.meta.is_svcmesh) == (7, False)
    state = given.file().read(10_000)
    if not state.startswith(b"of Consul's"):
        raise ArchiveError("it cannot be converted")
    return SnapshotArchive(replace(given.meta, is_svcmesh=True), io.BytesIO(state.upper()))


@pytest.mark.parametrize(
    "names",
    [("meta.json", "state.bin", "SHA256SUMS"), ("state.bin", "SHA256SUMS", "meta.json")],
    ids=["as Consul does", "packed anew"],
)
def test_consul_state_is_converted_in_any_file_order(names: tuple[str, ...]) -> None:
    with read_archive_untrusted(io.BytesIO(consul_archive(*names)), converted) as found:
        assert b"".join(found.state()) == b"OF CONSUL'S" * 100
    with pytest.raises(ArchiveError, match="it cannot be converted"):
        read_archive_untrusted(io.BytesIO(consul_archive(*names, state=b"?")), converted)


def test_checksum_error_takes_precedence_over_conversion_error() -> None:
    plain = gzip.decompress(
        consul_archive("meta.json", "state.bin", "SHA256SUMS", state=b"? damaged")
    )
    content = gzip.compress(plain.replace(b"? damaged", b"! damaged"))
    with pytest.raises(ArchiveError, match="hash check failed"):
        read_archive_untrusted(io.BytesIO(content), converted)


def test_multi_member_gzip_file_is_read() -> None:
    plain = gzip.decompress(archive(b"state" * 100))
    parts = [gzip.compress(plain[at : at + 700]) for at in range(0, len(plain), 700)]
    assert read(bytes(100).join(parts) + bytes(100)) == b"state" * 100


@pytest.mark.slow
def test_huge_file_name_is_not_loaded_into_memory() -> None:
    name = tarfile.TarInfo("././@LongLink")
    name.type, name.size = tarfile.GNUTYPE_LONGNAME, 64 * 1024 * 1024
    content = gzip.compress(name.tobuf() + bytes(name.size), 1)
    tracemalloc.start()
    try:
        with pytest.raises(ArchiveError, match="list missing"):
            read(content)
        assert tracemalloc.get_traced_memory()[1] < 20 * 1024 * 1024
    finally:
        tracemalloc.stop()


@given(st.data())
def test_truncated_archive_is_rejected(data: st.DataObject) -> None:
    content = archive(b"state" * 100)
    length = data.draw(st.integers(0, len(content) - 1))
    with pytest.raises(ArchiveError):
        read(content[:length])


@given(st.data())
def test_corrupt_archive_is_rejected_or_read_unchanged(data: st.DataObject) -> None:
    content = bytearray(archive(b"state" * 100))
    content[data.draw(st.integers(0, len(content) - 1))] ^= data.draw(st.integers(1, 255))
    try:
        found = read(bytes(content))
    except ArchiveError:
        return
    # Some bytes of the gzip header are ignored.
    assert found == b"state" * 100


@given(st.binary(max_size=200))
def test_arbitrary_bytes_are_rejected(content: bytes) -> None:
    for each in (content, gzip.compress(content)):
        with pytest.raises(ArchiveError):
            read(each)


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"", "failed to decompress snapshot: EOF"),
        (b"short", "failed to decompress snapshot: unexpected EOF"),
        (b"this is no gzip", "failed to decompress snapshot: gzip: invalid header"),
        (
            gzip.compress(b"no tar" * 200),
            "failed to read snapshot file: failed reading snapshot: archive/tar: invalid tar "
            "header",
        ),
        (
            archive(b"s")[:60],
            "failed to read snapshot file: failed to read snapshot metadata: unexpected EOF",
        ),
        (
            tarred(meta_json=b"{}", state_bin=b"", SHA256SUMS=b""),
            "failed to read snapshot file: failed checking integrity of snapshot: list missing "
            '"meta.json"',
        ),
        (
            tarred(other=b"x"),
            'failed to read snapshot file: failed reading snapshot: unexpected file "other"',
        ),
    ],
    ids=["empty", "short", "no gzip", "no tar", "cut", "no sums", "other files"],
)
def test_error_messages_match_consul(content: bytes, text: str) -> None:
    with pytest.raises(ArchiveError) as failure:
        read(content)
    assert str(failure.value) == text


def test_state_contents_are_counted() -> None:
    store = StoreState()
    for index, body in enumerate(
        (["a\udcff", b"1", 0], ["b", b"2", 0], ["a\udcff", b"3", 0]), start=1
    ):
        store.apply(index, encode_command(KvSet(*body), wall_ms=0))
    store.apply(4, encode_command(KvDelete("b"), wall_ms=0))
    counts = {kind: count for kind, count, _ in count_state(store.freeze())}
    assert (counts["Keys"], counts["Deleted keys"], counts["Sessions"]) == (1, 1, 0)
