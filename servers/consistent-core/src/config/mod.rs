//! A member's configuration, from etcd's flags or from the directory that `init` created.

pub(crate) mod deployment;
pub(crate) mod flags;
pub(crate) mod http_options;
pub(crate) mod layout;
pub(crate) mod options;
pub(crate) mod url;
