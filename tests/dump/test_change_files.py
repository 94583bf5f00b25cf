"""The output of `rewinddb changes` has each change once, or the command refuses to continue."""

from types import SimpleNamespace

import orjson
import pytest

from rewinddb.dump import change_files, change_stream
from rewinddb.dump.change_files import ChangeWriter, open_writer
from rewinddb.dump.driver_client import ServerUnreachable
from rewinddb.model.errors import BadSetting, FolderInUse, ToolFailed

RESET, PUT = b'{"type":"reset"}', b'{"type":"put"}'


def commit(log_index):
    return orjson.dumps({"type": "commit", "position": f"p{log_index}", "log_index": log_index})


@pytest.fixture
def files(tmp_path):
    return tmp_path / "out", tmp_path / "position"


def run(files, *events, is_killed=False, initial=False):
    """Returns the position from which the run has resumed."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(change_files, "SAVE_INTERVAL_S", 1e9)
        if is_killed:
            patch.setattr(ChangeWriter, "roll_back", lambda self: None)
        with open_writer(*files, initial=initial) as writer:
            position = writer.position
            writer.write(list(events))
    return position


@pytest.mark.parametrize("earlier", [[], [b"earlier"]])
def test_output_is_cut_back_to_the_saved_commit(files, earlier):
    files[0].write_bytes(b"\n".join([*earlier, b""]))
    assert run(files, RESET, PUT, is_killed=True) is None
    assert run(files, RESET, PUT, commit(1), PUT, commit(2), PUT, is_killed=True) is None
    assert run(files, commit(1), PUT, commit(2), commit(3), PUT) == "p1"
    assert files[0].read_bytes().splitlines() == [*earlier, RESET, PUT, commit(1), PUT, commit(2)]
    assert run(files) == "p3"


@pytest.mark.parametrize("events", [[commit(1)], [PUT, commit(1)]])
@pytest.mark.parametrize("content", [b"x\n", b"another file\n" * 50], ids=["short", "long"])
def test_other_output_is_refused_and_left_alone(files, events, content):
    run(files, *events)
    files[0].write_bytes(content)
    for output in (files[0], None):
        with pytest.raises(ToolFailed, match=r"shorter|different"):
            run((output, files[1]))
    assert files[0].read_bytes() == content


def test_second_position_file_causes_neither_a_gap_nor_a_loss(files, tmp_path):
    run(files, PUT, commit(1))
    mistyped = files[0], tmp_path / "other"
    with pytest.raises(ToolFailed, match="would get a gap"):
        run(mistyped, PUT, commit(3))
    run(mistyped, RESET, PUT, commit(3), initial=True)
    with pytest.raises(ToolFailed, match="another position file"):
        run(files)
    assert files[0].read_bytes().splitlines() == [PUT, commit(1), RESET, PUT, commit(3)]


def test_both_files_are_locked(files, tmp_path):
    with open_writer(*files) as writer:
        writer.write([commit(1)])
        for other in ((files[0], None), (tmp_path / "second", files[1])):
            with pytest.raises(FolderInUse):
                run(other)
    with pytest.raises(BadSetting):
        run((files[0], files[0]))


@pytest.mark.parametrize("content", [b"", b"{}", b"\xff", b'{"position": 1, "output": null}'])
def test_damaged_position_file_is_refused(files, content):
    files[1].write_bytes(content)
    with pytest.raises(ToolFailed, match="position file"):
        run(files)


@pytest.mark.parametrize("rotate", [lambda file: file.unlink(), lambda file: file.write_bytes(b"")])
def test_position_stays_if_the_output_is_rotated(files, rotate):
    with pytest.raises(ToolFailed, match="Another program"), open_writer(*files) as writer:
        writer.write([PUT, commit(1)])
        rotate(files[0])
        writer.write([PUT, commit(2)])
    assert orjson.loads(files[1].read_bytes())["position"] == "p1"


def test_standard_output_repeats_nothing_after_a_reconnect(capsysbinary):
    with open_writer(None, None) as writer:
        writer.write([commit(1), PUT])
        writer.roll_back()
        writer.write([commit(1), PUT])
        writer.write([commit(2)])
    assert capsysbinary.readouterr().out.splitlines() == [PUT, commit(2)]


def test_new_file_may_follow_only_a_finished_one(files, tmp_path):
    next_day = tmp_path / "next", files[1]
    run(files, PUT, commit(1))
    run(files, PUT, commit(2), is_killed=True)
    with pytest.raises(ToolFailed, match="different"):
        run(next_day)
    assert run(files, PUT, commit(2), PUT) == "p1"
    assert run(next_day, PUT, commit(3), is_killed=True) == run(next_day, PUT, commit(3)) == "p2"
    assert files[0].read_bytes().splitlines() == [PUT, commit(1), PUT, commit(2)]
    assert next_day[0].read_bytes().splitlines() == [PUT, commit(3)]


def test_new_file_may_not_follow_one_that_was_killed_before_its_first_save(files, tmp_path):
    run(files, PUT, commit(1))
    run((tmp_path / "second", files[1]), PUT, commit(2), is_killed=True)
    with pytest.raises(ToolFailed, match="different"):
        run((tmp_path / "third", files[1]))


@pytest.mark.parametrize("renamed_at", range(2, 7))
def test_renamed_file_ends_at_the_next_commit(files, tmp_path, renamed_at):
    events = [PUT, commit(1), PUT, commit(2), PUT, commit(3)]
    with open_writer(*files) as writer:
        writer.write(events[:renamed_at])
        old = files[0].rename(tmp_path / "old")
        files[0].touch()
        writer.write(events[renamed_at:])
    end = renamed_at + renamed_at % 2
    assert run(files) == "p3"
    assert [file.read_bytes().splitlines() for file in (old, files[0])] == [events[:end], events[end:]]


def test_rotations_are_followed_while_the_server_is_down(files, tmp_path, monkeypatch):
    """With `delaycompress`, each rotation deletes the file that the one before it has renamed."""
    rotated = []

    def connect():
        if len(rotated) == 3:
            raise KeyboardInterrupt
        rotated.append(files[0].replace(tmp_path / "old").read_bytes().splitlines())
        files[0].touch()
        raise ServerUnreachable("It is down.")

    monkeypatch.setattr(change_stream, "RETRY_S", 0)
    with pytest.raises(KeyboardInterrupt), open_writer(*files) as writer:
        writer.write([PUT, commit(1), PUT])
        writer.roll_back()
        change_stream.copy_changes(
            SimpleNamespace(connect=connect), "shop", writer, initial=False, follow=True, notify=lambda line: None
        )
    assert rotated == [[PUT, commit(1)], [], []] and run(files) == "p1"


def test_file_that_takes_the_name_of_the_output_is_left_alone(files, tmp_path):
    with pytest.raises(ToolFailed, match="replaced"), open_writer(*files) as writer:
        writer.write([PUT, commit(1)])
        files[0].rename(tmp_path / "old")
        files[0].write_bytes(b"other\n")
        writer.write([PUT, commit(2)])
    assert files[0].read_bytes() == b"other\n" and run((tmp_path / "new", files[1])) == "p1"
