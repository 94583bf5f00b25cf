"""The two build steps that pyproject.toml cannot express: restoring links, and recording the commit."""

import runpy
from pathlib import Path

from setuptools import setup
from setuptools.command.build_py import build_py
from setuptools.command.sdist import sdist

PACKAGE = Path("src/rewinddb")


def restore_links() -> None:
    """pip unpacks each symbolic link of a ZIP file as a file that contains the link's target."""
    for path in list(PACKAGE.iterdir()):
        target = f"../../{path.name}"
        if path.is_file() and path.read_bytes() == target.encode():
            link = path.with_suffix(".link")
            try:
                link.symlink_to(target, target_is_directory=True)
            except OSError as error:
                raise SystemExit(
                    f"{path} must be a symbolic link, which cannot be created here: {error}. "
                    "Install a wheel or an sdist, which have no links."
                ) from error
            link.replace(path)


def record_commit(package: Path) -> None:
    commit = runpy.run_path(str(PACKAGE / "source_commit.py"))["source_commit"]()
    file = package / "source_commit.txt"
    file.unlink()  # it may be a hard link to the source
    file.write_text(f"{commit}\n", encoding="ascii")


class BuildWithCommit(build_py):
    def run(self) -> None:
        super().run()
        if not self.editable_mode:
            record_commit(Path(self.build_lib, "rewinddb"))


class SdistWithCommit(sdist):
    def make_release_tree(self, base_dir: str, files: list[str]) -> None:
        super().make_release_tree(base_dir, files)
        record_commit(base_dir / PACKAGE)


restore_links()
setup(cmdclass={"build_py": BuildWithCommit, "sdist": SdistWithCommit})
