//! Runs headless Chromium on pages served from loopback.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::programs::{command, find_program};

const NAMES: [&str; 2] = ["chromium", "chromium-browser"];

/// Returns a command that prints the DOM of `url`. `profile` is a new, empty directory.
pub fn dump_dom(url: &str, profile: &Path) -> Command {
    let mut chromium = command(find_program("CHROMIUM", &NAMES));
    configure(&mut chromium, profile).args(["--dump-dom", url]);
    chromium
}

/// A page that stays open, and is read through the browser's debugging protocol.
#[derive(Debug)]
pub struct Page {
    chromium: Child,
    output: BufReader<ChildStdout>,
    session: Option<Value>,
    _profile: TempDir,
}

impl Page {
    /// Starts a browser and loads `url`.
    pub fn open(url: &str) -> Self {
        let profile = TempDir::new().expect("a temporary directory");
        // The protocol runs on the descriptors 3 and 4.
        let mut shell = command("sh");
        shell.args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 >/dev/null 2>&1"#]);
        shell.arg(find_program("CHROMIUM", &NAMES));
        configure(&mut shell, profile.path()).arg("--remote-debugging-pipe");

        let spawned = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut chromium = spawned.expect("Chromium starts");
        let output = BufReader::new(chromium.stdout.take().expect("the output is a pipe"));
        let mut page = Self { chromium, output, session: None, _profile: profile };

        let target = page.call("Target.createTarget", &json!({ "url": url }));
        let attach = json!({ "targetId": target["targetId"], "flatten": true });
        page.session = Some(page.call("Target.attachToTarget", &attach)["sessionId"].take());
        page
    }

    /// Returns the text that the page shows now.
    pub fn text(&mut self) -> String {
        self.evaluate("document.body?.innerText")
    }

    /// Runs a script in the page, and returns its result if that is a string.
    pub fn evaluate(&mut self, script: &str) -> String {
        let result = self.call("Runtime.evaluate", &json!({ "expression": script }));
        result["result"]["value"].as_str().unwrap_or_default().to_owned()
    }

    fn call(&mut self, method: &str, parameters: &Value) -> Value {
        let mut request = json!({ "id": 1, "method": method, "params": parameters });
        if let Some(session) = &self.session {
            request["sessionId"] = session.clone();
        }
        let input = self.chromium.stdin.as_mut().expect("the input is a pipe");
        input.write_all(format!("{request}\0").as_bytes()).expect("Chromium runs");

        // Events have no id.
        loop {
            let mut message = Vec::new();
            self.output.read_until(0, &mut message).expect("Chromium answers");
            message.pop();
            let mut message: Value = serde_json::from_slice(&message).expect("Chromium answers");
            if message["id"] == 1 {
                return message["result"].take();
            }
        }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // Chromium exits with its children when the pipe closes.
        drop(self.chromium.stdin.take());
        let _status = self.chromium.wait();
    }
}

fn configure<'a>(command: &'a mut Command, profile: &Path) -> &'a mut Command {
    let is_root = profile.metadata().expect("the profile exists").uid() == 0;
    command
        .env("HOME", profile)
        .args(["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync"])
        .args(["--disable-background-networking", "--disable-component-update"])
        .arg("--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
        .arg(format!("--user-data-dir={}", profile.display()))
        // Chromium refuses to start as root with its sandbox.
        .args(is_root.then_some("--no-sandbox"))
}
