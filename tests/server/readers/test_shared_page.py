"""The shared memory page."""

import os
import subprocess
import sys

from rewinddb.server.readers.shared_page import APPLIED, LEASE, MAX_SLOT_VALUE, SHARED_RING_SLOTS, SharedPage, new_page

READ_SLOTS = """
import sys
from rewinddb.server.readers.shared_page import SharedPage
print(list(SharedPage(int(sys.argv[1])).slots[:4]))
"""


def test_another_process_sees_the_slots():
    handle = new_page()
    page = SharedPage(handle)
    page.slots[APPLIED], page.slots[LEASE] = 17, MAX_SLOT_VALUE
    command = [sys.executable, "-c", READ_SLOTS, str(handle)]
    seen = subprocess.run(command, pass_fds=[handle], capture_output=True, text=True, check=True)
    assert seen.stdout.strip() == f"[17, 0, 0, {MAX_SLOT_VALUE}]"
    page.close()
    os.close(handle)


def test_newer_shared_entry_replaces_a_colliding_one():
    handle = new_page()
    page = SharedPage(handle)
    page.mark_shared(5)
    assert page.is_shared(5) and not page.is_shared(6) and not page.is_shared(5 + SHARED_RING_SLOTS)
    page.mark_shared(5 + SHARED_RING_SLOTS)
    assert page.is_shared(5 + SHARED_RING_SLOTS) and not page.is_shared(5)
    page.close()
    os.close(handle)
