//! What a program does through its handles and remote clients.

mod handles;
mod queries;
mod tokens;
mod waiting;
