//! Checks that the documents match the code, and enforces the style rules that no lint covers.

#![allow(clippy::disallowed_methods, reason = "runs only in real processes")]
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

mod architecture;
mod coverage;
mod doubled_words;
mod hidden_paths;
mod homes;
mod ignored;
mod layers;
mod links;
mod manual;
mod minimum_versions;
mod patterns;
mod protocol;
mod readme;
mod references;
mod source;
mod tidy;
