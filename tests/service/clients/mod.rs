//! What a program does through its handles and remote clients.

mod handles;
mod tokens;
mod waiting;
