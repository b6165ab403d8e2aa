"""Selection of the files to read from a configuration directory."""

from pathlib import Path

from svcmesh.lib.disk.config_dir import list_config_files


def test_files_and_dangling_links_are_listed_but_not_backups_or_directories(tmp_path):
    for name in ("b.hcl", "a.json", "a.json~", "b.hcl.BAK", ".#b.hcl", "b.hcl.dpkg-old"):
        (tmp_path / name).touch()
    (tmp_path / "directory").mkdir()
    for name, target in {"c": "a.json", "d": "missing", "e": "directory"}.items():
        (tmp_path / name).symlink_to(target)
    assert [path.name for path in list_config_files(tmp_path)] == ["a.json", "b.hcl", "c", "d"]


def test_file_that_disappears_after_the_listing_is_skipped(tmp_path, monkeypatch):
    monkeypatch.setattr(Path, "iterdir", lambda directory: iter([directory / "gone.hcl"]))
    assert list_config_files(tmp_path) == []
