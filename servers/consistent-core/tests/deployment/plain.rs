//! Up to three members without TLS, and a client of their JSON gateway.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};
use testkit::{PATIENCE, Process, Servers};

use crate::cluster::CORE;
use crate::process::{command, until};

pub(crate) struct Plain {
    pub(crate) members: Servers<u16>,
}

/// Sends the head of an HTTP request with a body, and returns the whole response.
pub(crate) fn exchange(
    mut stream: impl Read + Write,
    head: &str,
    body: &str,
) -> io::Result<String> {
    stream
        .write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes())?;
    io::read_to_string(stream)
}

impl Plain {
    pub(crate) fn new() -> Self {
        Self { members: Servers::new(0..4) }
    }

    pub(crate) fn address(&self, index: u16) -> String {
        self.members.client_address(index).to_string()
    }

    pub(crate) fn peer_url(&self, index: u16) -> String {
        format!("http://{}", self.members.peer_address(index))
    }

    /// Returns the command of member 0, which founds the cluster, or of one that joins it. The shell
    /// runs `setup` first.
    pub(crate) fn command(&self, index: u16, setup: &str, flags: &str) -> Command {
        let line = format!(
            "--name=m{index} --listen-client-urls=http://{} --initial-advertise-peer-urls={} \
             --initial-cluster=m0={} --initial-cluster-state={} {flags}",
            self.address(index),
            self.peer_url(index),
            self.peer_url(0),
            if index == 0 { "new" } else { "existing" },
        );

        let mut shell = command("sh", self.members.root());
        shell
            .args(["-ec", &format!("{setup}\nexec \"$0\" \"$@\""), CORE])
            .args(line.split_whitespace());
        shell
    }

    /// Starts a member, and waits until it listens.
    pub(crate) fn start(&self, index: u16, flags: &str) -> Process {
        let process = Process::spawn(&mut self.command(index, "", flags));
        process.wait_for_output("clients on");
        process
    }

    pub(crate) fn connect(&self, index: u16) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(self.address(index))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        Ok(stream)
    }

    pub(crate) fn try_call(
        &self,
        index: u16,
        path: &str,
        request: &Value,
    ) -> Result<Value, String> {
        let head = format!("POST /v3/{path} HTTP/1.0");
        let response =
            self.connect(index).and_then(|stream| exchange(stream, &head, &request.to_string()));
        let response = response.map_err(|error| error.to_string())?;

        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.contains(" 200 ") => Ok(serde_json::from_str(body).unwrap()),
            _ => Err(response),
        }
    }

    /// Repeats a call until it succeeds.
    pub(crate) fn call(&self, index: u16, path: &str, request: &Value) -> Value {
        until(path, || self.try_call(index, path, request))
    }

    /// Repeats a call to member 0, which must never succeed, until it fails with this text.
    pub(crate) fn expect_error(&self, path: &str, request: &Value, text: &str) {
        until(text, || {
            let error = self.try_call(0, path, request).unwrap_err();
            error.contains(text).then_some(()).ok_or(error)
        });
    }

    /// Returns the list entry with the peer URL of this index.
    pub(crate) fn entry(&self, index: u16) -> Option<Value> {
        let list = self.call(0, "cluster/member/list", &json!({}));
        let mut members = list["members"].as_array().unwrap().iter();
        members.find(|member| member["peerURLs"][0] == self.peer_url(index)).cloned()
    }
}
