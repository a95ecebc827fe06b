//! Keys that use every part of the key encoding.

use std::cmp::Ordering;
use std::ffi::CString;

use serde::{Deserialize, Serialize};

#[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub enum Sample {
    Unit,
    Flag(Option<bool>),
    Signed(i128),
    Unsigned(u128),
    Float(Float),
    Letter(char),
    Text(String),
    Bytes(CString),
    List(Vec<u16>),
    Point { x: i8, y: ((), u8) },
}

#[derive(Deserialize, Serialize)]
pub struct Float(f64);

impl Ord for Float {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Float {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Float {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Float {}

/// Returns the keys in ascending order.
pub fn samples() -> Vec<Sample> {
    let mut samples = vec![Sample::Unit];
    samples.extend([None, Some(false), Some(true)].map(Sample::Flag));
    samples.extend([i128::MIN, -257, -256, -1, 0, 255, 256].map(Sample::Signed));
    samples.extend([0, 1 << 64, u128::MAX].map(Sample::Unsigned));
    samples.extend([-1.5, 0.0, 1e300].map(Float).map(Sample::Float));
    samples.extend(['a', '\u{e9}'].map(Sample::Letter));
    samples.extend(["", "a", "a\0", "a\0b", "ab"].map(String::from).map(Sample::Text));
    samples.extend([c"", c"\xff"].map(CString::from).map(Sample::Bytes));
    samples.extend([vec![], vec![0], vec![0, 300], vec![1]].map(Sample::List));
    samples.extend([-1, 1].map(|x| Sample::Point { x, y: ((), 7) }));
    samples
}
