//! What a program does through its handles and remote clients.

mod deadlines;
mod executors;
mod feeds;
mod own_log;
mod queries;
mod request_events;
mod rights;
mod spans;
mod tokens;
mod waiting;
