//! [`Amount`]: a decimal number as a key.

use core::fmt;
use core::str::FromStr;
use std::io;

use ciborium::Value;
use serde::{Deserialize, Serialize};

use crate::types::codec::cbor::named::Named;

/// The name that it gives serde, which tells it from a type of the program.
const SERDE_NAME: &str = "PaxosAmount";
/// The digits after the decimal point.
const DIGITS: u32 = 38;
const ONE: u128 = 10_u128.pow(DIGITS);
/// Divides the rest of each amount with up to 28 decimals, but hardly any random id.
const ROUND_REST: u128 = 10_u128.pow(DIGITS - 28);

/// An exact decimal number whose rows are stored in numeric order. 1.5 and 1.50 are the same key.
///
/// Most libraries serialize a decimal as text, in which 10 sorts before 9. Convert such a number for
/// a key, with [`Amount::new`] or through its text. It holds 38 digits on each side of the point.
///
/// ```
/// use paxos::tables::Amount;
/// use rust_decimal::Decimal;
///
/// let price = Decimal::new(950, 2);
/// let key = Amount::new(price.mantissa(), price.scale()).expect("a `Decimal` always fits");
/// assert!(key < "10".parse()?);
/// assert_eq!(key.to_string(), "9.5");
/// # Ok::<(), paxos::tables::ParseAmountError>(())
/// ```
#[derive(Clone, Copy, Default, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename = "PaxosAmount")]
pub struct Amount(
    /// The number, rounded down.
    i128,
    /// The rest, in units of the last digit.
    u128,
);

impl Amount {
    /// The lowest amount, for the bound of a range.
    pub const MIN: Self = Self(i128::MIN, 0);
    /// The highest amount, for the bound of a range.
    pub const MAX: Self = Self(i128::MAX, ONE - 1);

    /// Returns `mantissa` divided by ten to the power of `scale`, or `None` if `scale` exceeds 38.
    pub fn new(mantissa: i128, scale: u32) -> Option<Self> {
        let unit = 10_u128.pow(DIGITS.checked_sub(scale)?);
        let divisor = 10_i128.pow(scale);
        Some(Self(
            mantissa.div_euclid(divisor),
            mantissa.rem_euclid(divisor).cast_unsigned() * unit,
        ))
    }
}

impl From<i64> for Amount {
    fn from(whole: i64) -> Self {
        Self(whole.into(), 0)
    }
}

impl fmt::Display for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(floor, rest) = *self;
        let borrows = floor < 0 && rest > 0;
        let whole = floor.unsigned_abs() - u128::from(borrows);
        let fraction = if borrows { ONE.saturating_sub(rest) } else { rest };

        let digits = format!("{whole}.{fraction:0width$}", width = DIGITS as usize);
        f.pad_integral(floor >= 0, "", digits.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl fmt::Debug for Amount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the CBOR of a key, with each amount in it as its decimal text.
pub(crate) fn with_amounts_as_text(key: &Named) -> io::Result<Vec<u8>> {
    let mut shown = Vec::new();
    let mut rest = &key.bytes[..];
    for (offset, _) in key.types.iter().filter(|(_, name)| *name == SERDE_NAME) {
        shown.extend_from_slice(&key.bytes[key.bytes.len() - rest.len()..*offset]);
        rest = &key.bytes[*offset..];

        let amount: Amount = ciborium::from_reader(&mut rest).map_err(io::Error::other)?;
        ciborium::into_writer(&amount.to_string(), &mut shown).map_err(io::Error::other)?;
    }
    shown.extend_from_slice(rest);
    Ok(shown)
}

/// Returns the elements of a key without its type, with each likely amount as its decimal text.
pub(super) fn with_likely_amounts_as_text(mut elements: &[Value]) -> Vec<Value> {
    let mut shown = Vec::new();
    while let Some(element) = elements.split_off_first() {
        if let Some(amount) = elements.first().and_then(|rest| likely_amount(element, rest)) {
            shown.push(Value::Text(amount.to_string()));
            elements = &elements[1..];
        } else if let Some(sequence) = element.as_array() {
            shown.push(Value::Array(with_likely_amounts_as_text(sequence)));
        } else {
            shown.push(element.clone());
        }
    }
    shown
}

/// An amount has the bytes of any two integers. Only a long, round rest suggests one.
fn likely_amount(floor: &Value, rest: &Value) -> Option<Amount> {
    let rest: u128 = rest.deserialized().ok()?;
    let is_likely = (1 << u64::BITS..ONE).contains(&rest) && rest.is_multiple_of(ROUND_REST);
    is_likely.then_some(Amount(floor.deserialized().ok()?, rest))
}

/// A text is not an [`Amount`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "expected a decimal number such as -12.5, with at most 38 digits on each side of the point"
)]
#[non_exhaustive]
pub struct ParseAmountError;

impl FromStr for Amount {
    type Err = ParseAmountError;

    fn from_str(text: &str) -> Result<Self, ParseAmountError> {
        parse(text).ok_or(ParseAmountError)
    }
}

fn parse(text: &str) -> Option<Amount> {
    let number = |digits: &str| {
        digits.bytes().all(|digit| digit.is_ascii_digit()).then(|| digits.parse::<u128>().ok())?
    };

    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
    let whole = number(whole)?;
    let unit = 10_u128.pow(DIGITS.checked_sub(fraction.len().try_into().ok()?)?);
    let fraction = number(fraction)? * unit;

    if !text.starts_with('-') {
        return Some(Amount(whole.try_into().ok()?, fraction));
    }
    let floor = 0_i128.checked_sub_unsigned(whole)?.checked_sub((fraction > 0).into())?;
    Some(Amount(floor, (ONE - fraction) % ONE))
}
