//! Sends requests to admin sockets, and to nodes on other machines.
//!
//! A paused node accepts connections but never answers, so requests need a timeout.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use paxos::operations::admin::{Answer, FaultCode, Request};
use paxos_env::platform::socket::{Stream, connect};

use crate::outcome::Failure;

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) type Sender = mpsc::Sender<Result<Answer, RequestError>>;

/// A failed request.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The node is unreachable or did not answer in time.
    #[error("{0}")]
    NoAnswer(String),
    /// The node denied access, or sent an error or an invalid answer.
    #[error("{0}")]
    Refused(String),
    /// The node runs no replica of the group.
    #[error("{0}")]
    NoReplica(String),
    /// The node is not a member yet.
    #[error("{0}")]
    Waiting(String),
}

impl RequestError {
    pub(crate) fn is_no_answer(&self) -> bool {
        matches!(self, Self::NoAnswer(_))
    }

    /// Returns the error code for JSON output.
    pub(crate) const fn code(&self) -> &'static str {
        match self {
            Self::NoAnswer(_) => "no_answer",
            Self::Refused(_) => "refused",
            Self::NoReplica(_) => "no_replica",
            Self::Waiting(_) => "waiting",
        }
    }
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::NoAnswer(text) => Self::NoAnswer(text),
            RequestError::Refused(text)
            | RequestError::NoReplica(text)
            | RequestError::Waiting(text) => Self::Failed(text),
        }
    }
}

/// The stream of answers to one request.
#[derive(Debug)]
pub(crate) struct Answers {
    socket: PathBuf,
    lines: mpsc::Receiver<Result<Answer, RequestError>>,
}

impl Answers {
    /// Waits for the next answer, until the deadline if there is one.
    pub(crate) fn next(&self, until: Option<Instant>) -> Result<Answer, RequestError> {
        let received = match until {
            None => self.lines.recv().map_err(|_| mpsc::RecvTimeoutError::Disconnected),
            Some(until) => {
                let left = until.saturating_duration_since(Instant::now());
                self.lines.recv_timeout(left)
            }
        };

        received.unwrap_or_else(|error| {
            let socket = self.socket.display();
            Err(RequestError::NoAnswer(match error {
                mpsc::RecvTimeoutError::Timeout => format!(
                    "no answer from {socket} in time: its process may be stopped, or the machine may be overloaded"
                ),
                mpsc::RecvTimeoutError::Disconnected => {
                    format!("{socket} ended the connection: its node is stopping or has exited")
                }
            }))
        })
    }
}

/// Sends a request to a node.
pub(crate) fn send(socket: &Path, request: Request) -> Answers {
    let (sender, lines) = mpsc::channel();
    let path = socket.to_owned();
    // `connect` has no timeout, so a detached thread does the I/O.
    crate::program::spawn(move || {
        if let Err(error) = exchange(&path, &request, &sender) {
            // The caller may have timed out.
            let _sent = sender.send(Err(error));
        }
    });
    Answers { socket: socket.to_owned(), lines }
}

/// Sends `request` and forwards each answer, until the last one or until either end closes.
fn exchange(socket: &Path, request: &Request, answers: &Sender) -> Result<(), RequestError> {
    if let Some(address) = crate::nodes::as_address(socket) {
        return crate::remote::exchange(address, request, answers);
    }

    let mut stream = connect(socket).map_err(|error| connect_error(socket, &error))?;
    let lost = |error: &io::Error| {
        RequestError::NoAnswer(format!("the connection to {} broke: {error}", socket.display()))
    };
    let sent = stream.write_all(request.to_line().as_bytes());
    let mut lines = BufReader::new(stream);
    let mut line = Vec::new();

    // Read even if the write failed: the node may have sent its reason for closing the connection.
    while lines.read_until(b'\n', &mut line).map_err(|error| lost(&error))? > 0 {
        let answer = Answer::from_line(&line)
            .map_err(|error| RequestError::Refused(format!("{}: {error}", socket.display())));
        if forward(answer, request, answers).is_break() {
            return Ok(());
        }
        line.clear();
    }
    sent.map_err(|error| lost(&error))
}

/// Passes an answer to the caller. Breaks if it is the last, or the caller has stopped waiting.
pub(crate) fn forward(
    answer: Result<Answer, RequestError>,
    request: &Request,
    answers: &Sender,
) -> ControlFlow<()> {
    let answer = match answer {
        Ok(Answer::Error(fault)) if fault.code == FaultCode::NoReplica => {
            Err(RequestError::NoReplica(fault.reason))
        }
        Ok(Answer::Error(fault)) if fault.code == FaultCode::Waiting => {
            Err(RequestError::Waiting(fault.reason))
        }
        Ok(Answer::Error(fault)) => Err(RequestError::Refused(fault.reason)),
        other => other,
    };

    let is_last =
        request.verb() != Request::Watch.verb() && !matches!(answer, Ok(Answer::Progress(_)));
    if answers.send(answer).is_err() || is_last {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    }
}

fn connect_error(socket: &Path, error: &io::Error) -> RequestError {
    let shown = socket.display();
    let kind = error.kind();
    if kind == io::ErrorKind::NotFound {
        RequestError::NoAnswer(format!(
            "there is no socket {shown}: its node is not running, or uses another path"
        ))
    } else if kind == io::ErrorKind::ConnectionRefused {
        RequestError::NoAnswer(format!(
            "connection to {shown} refused: its node is not running, or could not create the socket \
             (see its log)"
        ))
    } else if kind == io::ErrorKind::PermissionDenied {
        RequestError::Refused(format!(
            "permission denied for {shown}: run paxosctl as the user that runs the node"
        ))
    } else {
        RequestError::NoAnswer(format!("cannot connect to {shown}: {error}"))
    }
}

/// Adds time for the connection and the check of names that precede a request to another machine.
/// They fail by themselves if nothing answers.
fn allowance(socket: &Path, timeout: Duration) -> Duration {
    let is_remote = crate::nodes::as_address(socket).is_some();
    if is_remote { timeout + timeout.min(CONNECT_TIME_MAX) * 2 } else { timeout }
}

/// Sends a request to one node and waits for its answer.
pub(crate) fn one(
    socket: &Path,
    request: Request,
    timeout: Duration,
) -> Result<Answer, RequestError> {
    send(socket, request).next(Some(Instant::now() + allowance(socket, timeout)))
}

/// Sends a request to all `sockets` concurrently, and returns the answers in the same order.
pub(crate) fn all(
    sockets: &[PathBuf],
    request: &Request,
    timeout: Duration,
) -> Vec<Result<Answer, RequestError>> {
    let began = Instant::now();
    let asked: Vec<_> = sockets.iter().map(|socket| send(socket, request.clone())).collect();
    let wait = |answers: Answers| answers.next(Some(began + allowance(&answers.socket, timeout)));
    asked.into_iter().map(wait).collect()
}

/// Sends a request whose answer is followed by bytes, and returns both. The timeout applies to each
/// read.
pub(crate) fn open_stream(
    socket: &Path,
    request: &Request,
    timeout: Duration,
) -> Result<(Answer, BufReader<Stream>), RequestError> {
    let mut stream = connect(socket).map_err(|error| connect_error(socket, &error))?;
    let silent = || RequestError::NoAnswer(format!("no answer from {} in time", socket.display()));
    stream.set_read_timeout(Some(timeout)).map_err(|_| silent())?;
    // The node may have sent its reason for closing the connection.
    let _sent = stream.write_all(request.to_line().as_bytes());

    let mut input = BufReader::new(stream);
    let mut line = Vec::new();
    input.read_until(b'\n', &mut line).ok().filter(|count| *count > 0).ok_or_else(silent)?;
    match Answer::from_line(&line) {
        Ok(Answer::Error(fault)) => Err(RequestError::Refused(fault.reason)),
        Ok(answer) => Ok((answer, input)),
        Err(error) => Err(RequestError::Refused(format!("{}: {error}", socket.display()))),
    }
}

/// Returns the error for an answer that does not match the request.
pub(crate) fn unexpected(socket: &Path) -> RequestError {
    RequestError::Refused(format!(
        "{} sent an answer that does not match the request",
        socket.display()
    ))
}

/// Combines the errors of all nodes. The result is `NoAnswer` only if no node answered at all.
pub(crate) fn combine_errors<T>(answers: Vec<Result<T, RequestError>>) -> Failure {
    let errors: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
    let mut texts: Vec<_> = errors.iter().map(ToString::to_string).collect();
    texts.dedup();

    let text = texts.join("; ");
    if errors.iter().all(RequestError::is_no_answer) {
        Failure::NoAnswer(text)
    } else {
        Failure::Failed(text)
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::io::Read as _;
    use std::os::unix::net::UnixListener;

    use super::*;

    /// A verb that polls would otherwise use up the node's connections.
    #[test]
    fn connection_is_closed_after_the_answer() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("admin.sock");
        let listener = UnixListener::bind(&socket)?;
        let answers = send(&socket, Request::Metrics);

        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(testkit::PATIENCE))?;
        stream.write_all(Answer::Metrics(String::new()).to_line().as_bytes())?;
        let mut received = String::new();
        stream.read_to_string(&mut received)?;

        assert_eq!(received, Request::Metrics.to_line());
        assert!(answers.next(None).is_ok());
        Ok(())
    }
}
