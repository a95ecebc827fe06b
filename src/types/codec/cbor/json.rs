//! Shows CBOR as JSON, for people and their tools.

use core::fmt::Write as _;

use serde_json::{Value as Json, json};

/// Shows one encoded value. Falls back to the bytes, also for a value beyond ciborium's limit of 256 levels.
pub fn render(payload: &[u8], is_cbor: bool) -> Json {
    let mut rest = payload;
    match is_cbor.then(|| ciborium::from_reader(&mut rest)) {
        Some(Ok(value)) if rest.is_empty() => of_value(&value),
        _ => of_bytes(payload),
    }
}

pub(crate) fn of_bytes(bytes: &[u8]) -> Json {
    let mut hex = String::new();
    for byte in bytes {
        let _ = write!(hex, "{byte:02x}");
    }
    json!({"hex": hex, "ascii": bytes.escape_ascii().to_string()})
}

/// Numbers that JSON lacks become strings, and a map with other keys than texts a list of pairs.
pub(crate) fn of_value(value: &ciborium::Value) -> Json {
    if let Some(bytes) = value.as_bytes() {
        of_bytes(bytes)
    } else if let Some(elements) = value.as_array() {
        elements.iter().map(of_value).collect()
    } else if let Some(entries) = value.as_map() {
        let names: Option<Vec<_>> = entries.iter().map(|(key, _)| key.as_text()).collect();
        let values = entries.iter().map(|(_, value)| of_value(value));
        match names {
            Some(names) => names.into_iter().zip(values).collect(),
            None => entries
                .iter()
                .zip(values)
                .map(|((key, _), value)| vec![of_value(key), value])
                .collect(),
        }
    } else if let Some(number) = value.as_float().filter(|number| !number.is_finite()) {
        number.to_string().into()
    } else if let Ok(number) = value.deserialized::<u128>() {
        u64::try_from(number).map_or_else(|_| number.to_string().into(), Json::from)
    } else if let Ok(number) = value.deserialized::<i128>() {
        i64::try_from(number).map_or_else(|_| number.to_string().into(), Json::from)
    } else if let Some((_, content)) = value.as_tag() {
        // The codec's only other tag.
        json!({"Some": of_value(content)})
    } else {
        serde_json::to_value(value).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::types::codec::{Cbor, CommandCodec as _};

    #[test]
    fn values_that_json_lacks_are_shown_whole() {
        let map = BTreeMap::from([((1, -2), "a".to_owned())]);
        let command = (u128::MAX, i128::MIN, f64::NAN, 0.5, Some(()), true, map);
        let bytes = Cbor.encode(&command).expect("the command is valid");
        let max = u128::MAX.to_string();
        let min = i128::MIN.to_string();
        let expected = json!([max, min, "NaN", 0.5, {"Some": null}, true, [[[1, -2], "a"]]]);
        assert_eq!(render(&bytes, true), expected);
    }

    #[test]
    fn other_codecs_and_deep_commands_are_shown_as_bytes() {
        assert_eq!(render(b"\x01", false), json!({"hex": "01", "ascii": "\\x01"}));
        assert_eq!(render(b"\x01a", true)["hex"], "0161");
        assert!(render(&[0x81; 9000], true)["hex"].is_string());
    }
}
