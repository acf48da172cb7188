//! Drives headless Chromium through its DevTools protocol.

use crate::common::until;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// With these flags the browser reaches no host but 127.0.0.1.
const FLAGS: [&str; 8] = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-background-networking",
    "--disable-component-update",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
    "--remote-debugging-pipe",
];

/// A browser with one tab.
pub(super) struct Browser {
    process: Child,
    messages: mpsc::Receiver<Value>,
    /// The tab's DevTools session.
    session: Option<Value>,
    last_id: u64,
}

impl Browser {
    /// `None` if Chromium is not installed.
    pub fn start(profile: &Path) -> Option<Browser> {
        if !crate::programs::is_installed("chromium", "command -v chromium") {
            return None;
        }

        // Chromium reads commands from descriptor 3, and writes to descriptor 4.
        let mut process = Command::new("sh")
            .args(["-c", r#"exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1"#, "sh"])
            .args(FLAGS)
            .arg(format!("--user-data-dir={}", profile.display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(process.stdout.take().unwrap());
        let (sender, messages) = mpsc::channel();
        std::thread::spawn(move || {
            let parsed = output.split(0).map_while(|it| serde_json::from_slice(&it.ok()?).ok());
            parsed.for_each(|message| _ = sender.send(message));
        });

        let mut browser = Browser { process, messages, session: None, last_id: 0 };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].take());
        browser.call("Runtime.enable", json!({}));
        Some(browser)
    }

    /// Sends a command and returns its result. Fails if a script of the page has thrown an exception.
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method });
        request["params"] = params;
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        write!(self.process.stdin.as_ref().unwrap(), "{request}\0").unwrap();

        loop {
            let mut message = self.messages.recv_timeout(Duration::from_secs(120)).unwrap();
            assert_ne!(message["method"], "Runtime.exceptionThrown", "{message}");
            if message["id"] == self.last_id {
                assert!(message["error"].is_null(), "{request}: {message}");
                return message["result"].take();
            }
        }
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    pub fn resize(&mut self, width: u32) {
        let screen =
            json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", screen);
    }

    /// The value of a JavaScript expression; null if it throws.
    pub fn eval(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true });
        self.call("Runtime.evaluate", params)["result"]["value"].take()
    }

    /// The visible text of the page.
    pub fn text(&mut self) -> String {
        self.eval("document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    pub fn wait_for_text(&mut self, wanted: &str) {
        until(&format!("the page shows {wanted:?}"), 90, || {
            self.text().contains(wanted).then_some(())
        });
    }

    /// Moves the mouse to the middle of the first element that matches a selector.
    pub fn hover(&mut self, selector: &str) {
        let mut event = self.eval(&format!(
            "{{ const node = document.querySelector({}); node.scrollIntoView({{ block: 'center' }});
               const box = node.getBoundingClientRect();
               ({{ x: box.x + box.width / 2, y: box.y + box.height / 2 }}) }}",
            json!(selector)
        ));
        assert!(event.is_object(), "nothing matches {selector}: {}", self.text());
        event["type"] = json!("mouseMoved");
        self.call("Input.dispatchMouseEvent", event);
    }

    /// Focuses the first element that matches a selector, and types there.
    pub fn type_into(&mut self, selector: &str, text: &str) {
        self.eval(&format!("document.querySelector({}).focus()", json!(selector)));
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Clicks the first element that matches a selector.
    pub fn click(&mut self, selector: &str) {
        let click = format!("document.querySelector({}).click(), true", json!(selector));
        assert_eq!(self.eval(&click), true, "nothing matches {selector}: {}", self.text());
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium and its helper processes exit when the pipe closes, which `wait` does first.
        _ = self.process.wait();
    }
}
