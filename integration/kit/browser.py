"""A headless Chromium driven over WebDriver, for the console's tests and screenshots."""

import base64
import os
import re
import subprocess
from pathlib import Path

import requests

from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.waiting import wait_until

FLAGS = [
    "--headless=new",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-quic",
    "--no-first-run",
    "--disable-sync",
    "--disable-background-networking",
    "--disable-component-update",
    "--hide-scrollbars",
]
KEYS = {
    "Enter": "\ue007",
    "Escape": "\ue00c",
    "ArrowDown": "\ue015",
    "ArrowUp": "\ue013",
    "Tab": "\ue004",
    "Home": "\ue011",
}
CONTROL = "\ue009"
SHIFT = "\ue008"
ALT = "\ue00a"


class Browser:
    """One window. A selector is CSS, or text=... for the innermost element with exactly that text."""

    def __init__(self, ca_file=None):
        """With `ca_file`, the browser trusts that certificate authority, as after a user has imported it."""
        environment = dict(os.environ)
        if ca_file:
            environment["HOME"] = f"{ca_file}.browser"
            (store := Path(environment["HOME"], ".pki/nssdb")).mkdir(parents=True)
            subprocess.run(["certutil", "-d", f"sql:{store}", "-A", "-n", "ca", "-t", "C,,", "-i", ca_file], check=True)
        port = free_port()  # with --port=0, chromedriver can choose a port that is in use
        self._driver = subprocess.Popen(
            ["chromedriver", f"--port={port}"], stdout=subprocess.PIPE, text=True, env=environment
        )
        assert any("started successfully" in line for line in self._driver.stdout), "chromedriver did not start"
        # Chromium's sandbox does not start as root.
        flags = [*FLAGS, "--no-sandbox"] if hasattr(os, "geteuid") and os.geteuid() == 0 else FLAGS
        capabilities = {
            "browserName": "chrome",
            "goog:chromeOptions": {"args": flags},
            "goog:loggingPrefs": {"browser": "ALL"},
        }
        self._session = f"http://127.0.0.1:{port}/session"
        self._session += f"/{self.send('', capabilities={'alwaysMatch': capabilities})['sessionId']}"
        self._uncaught = []
        self.devtools("Page.addScriptToEvaluateOnNewDocument", source=WATCH_WRITES)

    def send(self, command, **body):
        answer = requests.post(self._session + command, json=body, timeout=DEADLINE_S)
        assert answer.status_code == 200, answer.text
        return answer.json()["value"]

    def devtools(self, command, **params):
        return self.send("/goog/cdp/execute", cmd=command, params=params)

    def open(self, url):
        self.send("/url", url=url)

    def js(self, body, *args):
        return self.send("/execute/sync", script=FIND + body, args=list(args))

    def js_async(self, body, *args):
        """Runs `body` in an async function and returns its result."""
        script = f"const done = [...arguments].at(-1); (async () => {{ {body} }})().then(done, e => done(String(e)))"
        return self.send("/execute/async", script=script, args=list(args))

    def text(self, selector="body"):
        return self.js("return find(arguments[0])?.innerText ?? ''", selector)

    def exists(self, selector):
        return self.js("return find(arguments[0]) !== undefined", selector)

    def until(self, selector, pattern=""):
        """Waits until an element exists and its text matches, and returns the text."""
        return wait_until(
            lambda: self.exists(selector) and re.search(pattern, self.text(selector)),
            lambda: f"{selector} to match {pattern!r} in: {self.text('body')}",
            pause_s=0.02,
            tolerate=(),
        ).string

    def until_gone(self, selector):
        wait_until(lambda: not self.exists(selector), f"the removal of {selector}", pause_s=0.02, tolerate=())

    def click(self, selector):
        """Clicks an element once it is ready. The button of an action gets a double click, which must act once."""
        wait_until(
            lambda: self.js_async(FIND + CLICK, selector) is True,
            lambda: f"{selector} to be clickable in: {self.text('body')}",
            pause_s=0.02,
            tolerate=(),
        )

    def double_click_with_mouse(self, selector, pause_ms=150):
        """The second click hits whatever is at that position by then."""
        self.until(selector)
        box = self.js("return find(arguments[0]).getBoundingClientRect().toJSON()", selector)
        move = {"type": "pointerMove", "x": int(box["x"] + box["width"] / 2), "y": int(box["y"] + box["height"] / 2)}
        click = [{"type": kind, "button": 0} for kind in ("pointerDown", "pointerUp")]
        actions = [move, *click, {"type": "pause", "duration": pause_ms}, *click]
        self.send("/actions", actions=[{"type": "pointer", "id": "mouse", "actions": actions}])

    def set_offline(self, *, is_offline):
        self.devtools("Network.enable")
        speeds = {"downloadThroughput": -1, "uploadThroughput": -1}
        self.devtools("Network.emulateNetworkConditions", offline=is_offline, latency=0, **speeds)

    def fill(self, selector, value):
        """Replaces the value of a form field."""
        self.until(selector)
        self.js(
            """const field = find(arguments[0]);
            const set = Object.getOwnPropertyDescriptor(Object.getPrototypeOf(field), 'value').set;
            field.focus(); set.call(field, arguments[1]);
            for (const kind of ['input', 'change']) field.dispatchEvent(new Event(kind, {bubbles: true}))""",
            selector,
            value,
        )

    def press(self, *keys):
        """Presses keys together, the last one last; a text is typed."""
        codes = [KEYS.get(key, key) for key in keys]
        actions = [{"type": "keyDown", "value": code} for code in codes]
        actions += [{"type": "keyUp", "value": code} for code in reversed(codes)]
        self.send("/actions", actions=[{"type": "key", "id": "keys", "actions": actions}])

    def emulate(self, width=1440, height=900, is_dark=False):
        """Sets the viewport size and the preferred color scheme."""
        self.devtools(
            "Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=width < 500
        )
        scheme = {"name": "prefers-color-scheme", "value": "dark" if is_dark else "light"}
        self.devtools("Emulation.setEmulatedMedia", features=[scheme])

    def screenshot(self, file: Path):
        answer = requests.get(f"{self._session}/screenshot", timeout=DEADLINE_S)
        file.write_bytes(base64.b64decode(answer.json()["value"]))

    def errors(self):
        """Returns the errors in the browser's console since the last call."""
        lines = self.send("/se/log", type="browser")
        lines = [line for line in lines if line["level"] == "SEVERE"]
        self._uncaught += [line["message"] for line in lines if line.get("source") != "network"]
        return [line["message"] for line in lines]

    def take_uncaught(self):
        """Returns the errors of scripts since the last call, whoever has read them."""
        self.errors()
        found, self._uncaught = self._uncaught, []
        return found

    def close(self):
        requests.delete(self._session, timeout=DEADLINE_S)
        self._driver.terminate()
        self._driver.wait()


FIND = """
const find = selector => {
  if (!selector.startsWith('text=')) return document.querySelector(selector) ?? undefined;
  const all = [...document.querySelectorAll('a, button, summary, label, h1, h2, h3, p, td, li, span, div, pre')];
  return all.filter(one => one.innerText?.trim() === selector.slice(5)).at(-1);
};
"""

# Only the buttons of actions have the attribute `aria-disabled`.
CLICK = """
const element = find(arguments[0]);
if (!element || element.disabled || element.ariaDisabled === 'true') return false;
const isAction = element.hasAttribute('aria-disabled');
if (isAction) window.doubleClick = {until: performance.now() + 300, sent: new Set()};
element.click();
if (isAction) await new Promise(done => setTimeout(() => done(element.click()), 30));
return true;
"""
WATCH_WRITES = r"""{
const send = fetch;
window.fetch = (url, init) => {
  if (performance.now() < window.doubleClick?.until && init?.body instanceof Uint8Array) {
    const query = new TextDecoder().decode(init.body.subarray(8)).replace(/"id":"[-\w]{36}"|\[(2|10),\[\d+\]\]/g, '');
    const isWrite = /^\[1,\[(5[3-8]|6[01]|7[56]|18[89]),/.test(query);
    if (isWrite && doubleClick.sent.has(query)) console.error(`A double click sent this twice: ${query}`);
    doubleClick.sent.add(query);
  }
  return send(url, init);
};
}"""
