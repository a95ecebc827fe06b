//! The URLs of etcd's flags and member list: `http://HOST:PORT` or `https://HOST:PORT`.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use paxos::Settings;

#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Url {
    pub(crate) is_https: bool,
    /// `HOST:PORT`, in the form in which the library stores members' addresses.
    pub(crate) address: String,
}

impl Url {
    pub(crate) fn http(address: &str) -> Self {
        Self { is_https: false, address: address.to_owned() }
    }

    /// Returns whether only this machine can reach the address.
    pub(crate) fn is_loopback(&self) -> bool {
        self.address.starts_with("localhost:")
            || self.address.parse().is_ok_and(|at: SocketAddr| at.ip().is_loopback())
    }

    /// Checks that another machine could dial this URL.
    pub(crate) fn check_dialable(&self) -> Result<(), String> {
        let settings = Settings::default().advertise(&self.address);
        settings
            .check()
            .map_err(|_| format!("{self} cannot be dialled: it needs a host and a port"))
    }
}

impl FromStr for Url {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not http://HOST:PORT or https://HOST:PORT");
        let (scheme, address) = text.trim().split_once("://").ok_or_else(invalid)?;
        let address = address.strip_suffix('/').unwrap_or(address);
        let is_valid = Settings::default().listen(address).check().is_ok();
        if !is_valid || !matches!(scheme, "http" | "https") {
            return Err(invalid());
        }

        let address = address
            .parse()
            .map_or_else(|_| address.to_ascii_lowercase(), |at: SocketAddr| at.to_string());
        Ok(Self { is_https: scheme == "https", address })
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}", if self.is_https { "https" } else { "http" }, self.address)
    }
}

/// A comma-separated list as one flag value, so that a repeated flag replaces it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct List<T>(pub(crate) Vec<T>);

impl<T: FromStr> FromStr for List<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        text.trim_end()
            .trim_end_matches(',')
            .split(',')
            .map(|item| item.trim().parse())
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_canonical_and_need_a_scheme_and_a_port() {
        let shown = |text: &str| text.parse::<Url>().map(|url| url.to_string());
        assert_eq!(shown("https://CP1.example:2380/"), Ok("https://cp1.example:2380".into()));
        assert_eq!(shown("http://[fd00:0::1]:2379"), Ok("http://[fd00::1]:2379".into()));
        for text in ["", "a:1", "http://a", "unix://a:1", "http://a:1/v3", "http://a\n:1"] {
            assert!(shown(text).is_err(), "{text:?}");
        }
        assert!(Url::http("0.0.0.0:2380").check_dialable().is_err());
    }
}
