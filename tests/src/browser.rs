//! A headless Chromium for tests of web pages, driven over its debugging pipe. Commands, replies and events are JSON
//! messages, each terminated by a zero byte.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use glockwork_testing::child::Killed;
use glockwork_testing::needs::has_installed;
use serde_json::{Value, json};
use tempfile::TempDir;

/// The timeout for any browser operation. The first page on a busy machine takes longest.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(60);

/// The polling interval while waiting for a condition on the page.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// The browser reads commands from descriptor 3 and replies on 4. Its standard output goes to standard error.
const WITH_PIPE: &str = r#"exec "$0" "$@" 3<&0 4>&1 0</dev/null 1>&2"#;

const ARGUMENTS: [&str; 11] = [
    "--headless=new",
    "--remote-debugging-pipe",
    // Tests run as root in containers, where the sandbox does not work.
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-extensions",
    "--disable-sync",
    "--no-first-run",
];

/// A browser with one page, and all its events so far.
#[derive(Debug)]
pub struct Browser {
    /// The browser's other processes exit with this one.
    _child: Killed,
    input: ChildStdin,
    messages: Receiver<Value>,
    /// The page's session ID, once the page is open.
    page: Option<String>,
    calls: u64,
    events: Vec<Value>,
    _profile: TempDir,
}

impl Browser {
    /// Starts a browser. Returns `None` if chromium is not installed; the test should then return.
    ///
    /// # Panics
    /// If chromium is missing and `GLOCKWORK_REQUIRE` names it, or if it does not start.
    #[must_use]
    pub fn start() -> Option<Self> {
        if !has_installed("chromium", "chromium") {
            return None;
        }
        let profile = tempfile::tempdir().expect("a temporary directory");
        let log = File::create(profile.path().join("log")).expect("a file");
        let data = format!("--user-data-dir={}", profile.path().display());
        let mut child = Command::new("sh")
            .args(["-c", WITH_PIPE, "chromium"])
            .args(ARGUMENTS)
            .arg(data)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .expect("a shell");
        let input = child.stdin.take().expect("a pipe");
        let output = child.stdout.take().expect("a pipe");
        let (sender, messages) = channel();
        std::thread::spawn(move || {
            for message in BufReader::new(output).split(0).map_while(Result::ok) {
                let message = serde_json::from_slice(&message).expect("JSON from the browser");
                if sender.send(message).is_err() {
                    return;
                }
            }
        });
        let mut browser = Self {
            _child: Killed(child),
            input,
            messages,
            page: None,
            calls: 0,
            events: Vec::new(),
            _profile: profile,
        };
        browser.open_page();
        Some(browser)
    }

    fn open_page(&mut self) {
        let target = self.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let target = &target["targetId"];
        let attached = json!({ "targetId": target, "flatten": true });
        let attached = self.call("Target.attachToTarget", &attached);
        let page = attached["sessionId"].as_str().expect("a page");
        self.page = Some(page.to_owned());
        for domain in ["Page", "Network", "Runtime", "Log"] {
            self.call(&format!("{domain}.enable"), &json!({}));
        }
    }

    /// Calls a method of the debugging protocol, and returns its result.
    ///
    /// # Panics
    /// If the call fails or times out.
    pub fn call(&mut self, method: &str, params: &Value) -> Value {
        self.calls += 1;
        let mut message = json!({ "id": self.calls, "method": method, "params": params });
        if let Some(page) = &self.page {
            message["sessionId"] = page.as_str().into();
        }
        let mut bytes = serde_json::to_vec(&message).expect("JSON");
        bytes.push(0);
        self.input.write_all(&bytes).expect("the browser listens");
        let until = Instant::now() + ANSWER_WAIT_MAX;
        loop {
            let left = until.saturating_duration_since(Instant::now());
            let message = self.messages.recv_timeout(left);
            let message =
                message.unwrap_or_else(|_| panic!("the browser does not answer {method}"));
            if message["id"] == self.calls {
                assert!(message["error"].is_null(), "{method}: {}", message["error"]);
                return message["result"].clone();
            }
            self.events.push(message);
        }
    }

    /// Navigates to a URL.
    pub fn navigate(&mut self, url: &str) {
        let shown = self.call("Page.navigate", &json!({ "url": url }));
        assert!(shown["errorText"].is_null(), "{url}: {shown}");
    }

    /// Evaluates a JavaScript expression on the page.
    ///
    /// # Panics
    /// If it throws an exception.
    pub fn value(&mut self, expression: &str) -> Value {
        let asked = json!({ "expression": expression, "returnByValue": true });
        let answer = self.call("Runtime.evaluate", &asked);
        let failed = &answer["exceptionDetails"];
        assert!(failed.is_null(), "{expression}: {failed}");
        answer["result"]["value"].clone()
    }

    /// Waits until an expression is true on the page.
    ///
    /// # Panics
    /// On timeout, with the page's HTML in the message.
    pub fn until(&mut self, expression: &str) {
        let until = Instant::now() + ANSWER_WAIT_MAX;
        while self.value(expression) != true {
            if Instant::now() > until {
                let shown = self.value("document.documentElement.outerHTML");
                panic!("{expression} is never true; the page is {shown}");
            }
            std::thread::sleep(ASK_EVERY);
        }
    }

    /// Returns the URLs of all requests that the page made.
    #[must_use]
    pub fn requests(&self) -> Vec<&str> {
        let sent = |event: &&Value| event["method"] == "Network.requestWillBeSent";
        let events = self.events.iter().filter(sent);
        events
            .filter_map(|event| event["params"]["request"]["url"].as_str())
            .collect()
    }

    /// Returns the page's exceptions, console messages and log entries.
    #[must_use]
    pub fn console_events(&self) -> Vec<&Value> {
        let complains = |event: &&Value| {
            matches!(
                event["method"].as_str(),
                Some("Runtime.exceptionThrown" | "Runtime.consoleAPICalled" | "Log.entryAdded")
            )
        };
        self.events.iter().filter(complains).collect()
    }
}
