"""docs/compatibility.md matches the registry of terms."""

from rewinddb.cli.compatibility import lines


def test_page_is_current(request):
    page = request.config.rootpath / "docs" / "compatibility.md"
    assert page.read_text(encoding="utf-8").splitlines() == list(lines()), "run `make docs`"
